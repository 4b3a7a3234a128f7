"""podman with a store of its own, and with images that need no registry."""

from support import EVERMINT, HERE, ROOT, Shell, wait_for

# The address at which containers reach the tests' servers.
HOST = "10.245.0.1"

# crun does not support a hybrid cgroup layout, and no systemd runs beside podman.
SETTINGS = """
[containers]
default_ulimits = []
log_driver = "k8s-file"
[engine]
runtime = "runc"
cgroup_manager = "cgroupfs"
events_logger = "file"
lock_type = "file"
[network]
network_backend = "netavark"
network_config_dir = "/run/networks"
"""

# podman leaves this to timers of systemd.
HEALTH_CHECKS = """while sleep 3; do
    podman ps --quiet --filter health=starting | xargs -r -n 1 podman healthcheck run || true
done"""


def start(shell: Shell) -> None:
    """Builds the image `evermint`, and serves Docker's API for Compose."""
    assert (HERE / "images/bookworm.tar").exists(), f"run {HERE}/install-containers"
    directory = shell.directory
    (directory / "containers.conf").write_text(SETTINGS)
    (directory / "storage.conf").write_text(
        f'[storage]\ndriver = "overlay"\nrunroot = "/run/store"\ngraphroot = "{directory}/store"\n'
    )
    compose = next((HERE / "images/compose").rglob("docker-compose"))
    shell.variables |= {
        "CONTAINERS_CONF": f"{directory}/containers.conf",
        "CONTAINERS_STORAGE_CONF": f"{directory}/storage.conf",
        "DOCKER_HOST": "unix:///run/podman.sock",
        "PATH": f"{compose.parent}:{shell.variables['PATH']}:/usr/sbin",
    }

    # In a container, such as that of CI, the directory is on an overlay, which cannot hold podman's overlays.
    shell.run("mkdir store; mount -t tmpfs tmpfs store")

    shell.run(f"""mount -t tmpfs tmpfs /run; mkdir /run/networks; ip address replace {HOST}/32 dev lo
        podman import {HERE}/images/bookworm.tar docker.io/library/debian:bookworm-slim
        podman tag debian:bookworm-slim docker.io/curlimages/curl
        mkdir -p archive/bin archive/licenses; strip -o archive/bin/evermint {EVERMINT}
        podman build --format docker --pull=never --network none --file {ROOT}/deploy/Dockerfile \
            --build-context archive=archive --tag docker.io/library/evermint archive""")
    shell.start("podman", 'exec podman system service --time 0 "$DOCKER_HOST"')
    shell.start("health", HEALTH_CHECKS)
    wait_for("podman's API", lambda: shell.works("test -S /run/podman.sock"))
