"""Leads the real host names to the mocks, and starts a cluster."""

import itertools
import json
import os
import socket
import subprocess
import tempfile
import threading

import mocks
import pytest
import uvicorn
from cluster import Cluster, wait_for
from laptop import enter_new_project, new_laptop
from mocks.world import world
from sandbox import Sandbox

WORKSPACES = (f"workspace-{n}" for n in itertools.count())

# The users' homes are temporary directories, but must not be below /tmp. Codex refuses to create its helpers there, and
# with Debian 12's bubblewrap it cannot run a command without them.
tempfile.tempdir = "/var/tmp"


def pytest_sessionstart():
    # In the PID namespace of ./run, the parent is process 1.
    if os.getppid() != 1 or [name for _, name in socket.if_nameindex()] != ["lo"]:
        pytest.exit("the clients must not reach a network: start this suite with ./run", 2)


@pytest.fixture(scope="session")
def site(tmp_path_factory):
    """A directory with the certificates of the running mocks."""
    directory = tmp_path_factory.mktemp("site")
    addresses = dict.fromkeys(["localhost", socket.gethostname(), *mocks.HOSTS], "127.0.0.1") | mocks.GRPC_HOSTS
    (directory / "hosts").write_text("".join(f"{address} {host}\n" for host, address in addresses.items()))
    (directory / "nsswitch.conf").write_text("hosts: files\n")
    names = ",".join(f"DNS:{host}" for host in [*mocks.HOSTS, *mocks.GRPC_HOSTS])
    new = "openssl req -x509 -newkey rsa:2048 -noenc -days 1"
    for line in [
        f"{new} -subj /CN=authority -keyout ca.key -out ca.pem -addext keyUsage=keyCertSign",
        f"{new} -subj /CN=mocks -keyout server.key -out server.pem -CA ca.pem -CAkey ca.key -addext basicConstraints=CA:false -addext subjectAltName={names}",
        "mount --bind hosts /etc/hosts",
        "mount --bind nsswitch.conf /etc/nsswitch.conf",
    ]:
        subprocess.run(line.split(), cwd=directory, check=True, capture_output=True)
    account = {
        "type": "service_account",
        "project_id": "project-7",
        "client_email": "agent@project-7.iam.gserviceaccount.com",
    }
    account["private_key"] = (directory / "server.key").read_text()
    (directory / "service-account.json").write_text(json.dumps(account))
    (directory / "reader-account.json").write_text(json.dumps({**account, "client_email": mocks.issuers.Google.READER_ACCOUNT}))
    tls = {"ssl_certfile": directory / "server.pem", "ssl_keyfile": directory / "server.key"}
    server = uvicorn.Server(
        uvicorn.Config(mocks.application(), port=443, log_config=None, log_level="info", timeout_keep_alive=600, **tls)
    )
    threading.Thread(target=server.run, daemon=True).start()
    wait_for("the mocks listen", lambda: server.started)
    return directory


@pytest.fixture(scope="session")
def cluster(site):
    cluster = Cluster(site)
    yield cluster
    for n in list(cluster.processes):
        cluster.kill(n)


@pytest.fixture
def sandbox(cluster, tmp_path):
    cluster.repair()
    world.reset()
    return Sandbox(cluster, next(WORKSPACES), tmp_path)


@pytest.fixture(scope="module")
def user(site):
    with new_laptop(site) as laptop:
        laptop.start_working()
        laptop.write("private/notes", "private-text")
        yield laptop


@pytest.fixture
def laptop(user):
    """The user, in a new repository."""
    enter_new_project(user)
    return user
