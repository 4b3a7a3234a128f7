import os
import socket

import pytest
from deployment import Deployment
from outages import NameServers


def pytest_sessionstart():
    if os.getppid() != 1 or [name for _, name in socket.if_nameindex()] != ["lo"]:
        pytest.exit("these tests change mounts and the firewall: start them with ./run", 2)


@pytest.fixture(scope="session")
def dns(tmp_path_factory):
    with NameServers(tmp_path_factory.mktemp("dns")) as servers:
        yield servers


@pytest.fixture(scope="module")
def site(request, dns, tmp_path_factory):
    program = os.environ[getattr(request.module, "PROGRAM_VARIABLE", "EVERMINT_BIN")]
    deployment = Deployment(program, tmp_path_factory.mktemp("site"), dns)
    yield deployment
    deployment.stop()
