"""Empty hosts with systemd, sshd and sudo, as containers. The test's shell is the operator's machine."""

import shlex

from support import wait_for

ADDRESSES = {"a": "10.247.0.11", "b": "10.247.0.12", "c": "10.247.0.13", "d": "10.247.0.14"}

SSH_CONFIG = """
User operator
IdentityFile {directory}/ssh-key
StrictHostKeyChecking no
UserKnownHostsFile /dev/null
LogLevel ERROR
ConnectTimeout 10
"""

# Each host has an ordinary user who may use sudo.
FIRST_BOOT = """
useradd --create-home --no-user-group --password '*' operator
echo 'operator ALL=(ALL) NOPASSWD: ALL' > /etc/sudoers.d/operator
install -D -m 644 /shared/ssh-key.pub /home/operator/.ssh/authorized_keys
cp /shared/mock-ca.crt /etc/
ln -s /shared/rclone /usr/bin/
"""


class Hosts:
    def __init__(self, shell):
        self.shell, directory = shell, shell.directory
        (directory / "ssh-config").write_text(SSH_CONFIG.format(directory=directory))
        names = "".join(f"{address} {host}\n" for host, address in ADDRESSES.items())
        (directory / "hosts").write_text(f"127.0.0.1 localhost\n{names}")
        shell.run("""mount --bind hosts /etc/hosts; mkdir bin shared; ln -s ../archive/bin/evermint bin/
            ssh-keygen -q -t ed25519 -N '' -f ssh-key; cp ssh-key.pub mock-ca.crt "$(command -v rclone)" shared
            podman network create --disable-dns --subnet 10.247.0.0/24 prepared""")

        # OpenSSH ignores $HOME.
        for program in ("ssh", "scp"):
            wrapper = directory / "bin" / program
            wrapper.write_text(f'#!/bin/sh\nexec /usr/bin/{program} -F {directory}/ssh-config "$@"\n')
            wrapper.chmod(0o755)

    def start_empty(self, host):
        """Starts a new host with this name. Without SYS_ADMIN, systemd would skip the unit's restrictions."""
        # podman would take the name of a missing container for the start of another one's id.
        self.shell.run(f"""podman ps --all --quiet --filter 'name=^{host}$' | xargs -r podman rm --force --time 0
            podman run --detach --name {host} --hostname {host} --network prepared --ip {ADDRESSES[host]} \
                --mac-address 02:00:00:00:00:{ADDRESSES[host][-2:]} \
                --volume ./shared:/shared:ro --systemd always --cap-add SYS_ADMIN,AUDIT_WRITE \
                debian:bookworm-slim /lib/systemd/systemd""")

        # A bridge otherwise takes the lowest address of its ports, and the hosts would keep sending to the former one.
        bridge = "$(podman network inspect --format '{{.NetworkInterface}}' prepared)"
        self.shell.run(f"ip link set dev {bridge} address 02:00:00:00:00:01")

        self.run(host, FIRST_BOOT)
        wait_for(f"sshd on {host}", lambda: self.shell.works(f"ssh {host} true </dev/null"))

    def switch_off(self, host):
        """The link goes down first, so that no peer sees its connections close."""
        self.shell.run(f"""pid=$(podman inspect --format '{{{{.State.Pid}}}}' {host})
            nsenter --target "$pid" --net ip link set eth0 down; podman kill {host}""")

    def run(self, host, script):
        """Runs a script as root, in the operator's home directory."""
        return self.shell.run(f"podman exec {host} bash -ec {shlex.quote(f'cd ~operator || true; {script}')}")
