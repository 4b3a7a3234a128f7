from contextlib import ExitStack

import pytest
from kubernetes import Cluster
from support import Shell


@pytest.fixture
def shell(tmp_path):
    shell = Shell(tmp_path)
    yield shell
    shell.close()


@pytest.fixture
def servers():
    """Closes the mocks that a test enters into it, so that a later test can have their ports."""
    with ExitStack() as stack:
        yield stack


@pytest.fixture(scope="module")
def kubernetes(tmp_path_factory):
    """An empty Kubernetes cluster, for all tests of a file."""
    shell = Shell(tmp_path_factory.mktemp("kubernetes"))
    try:
        cluster = Cluster(shell)
        yield cluster
        cluster.close()
    finally:
        shell.close()
