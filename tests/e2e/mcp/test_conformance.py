"""The scenarios of MCP's official conformance suite for the authorization of clients. The suite judges them."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest
from cluster import GATEWAYS

HERE = Path(__file__).parent
OTHER_VERSION = os.environ.get("MCP_CONFORMANCE")
SUITE = ["node", OTHER_VERSION or HERE / "node_modules/.bin/conformance"]
SCENARIOS = re.findall(r"auth/\S+", subprocess.check_output([*SUITE, "list", "--client"], text=True))
assert OTHER_VERSION or len(SCENARIOS) == 22


@pytest.mark.parametrize("scenario", SCENARIOS)
def test_conformance(cluster, scenario, tmp_path):
    variables = {"LEADER": GATEWAYS[cluster.leader()], "TOKEN_DIRECTORY": str(cluster.directory / "tokens")}
    options = ["--scenario", scenario, "--command", f"{sys.executable} {HERE / 'driver.py'}", "--timeout", "120000"]
    done = subprocess.run([*SUITE, "client", *options], cwd=tmp_path, env={**os.environ, **variables}, check=False)
    assert done.returncode == 0
