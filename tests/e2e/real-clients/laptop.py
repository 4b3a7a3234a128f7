"""A user other than root, with a home directory and an installed `evermint`."""

import contextlib
import itertools
import json
import os
import re
import select
import shlex
import shutil
import signal
import subprocess
import tempfile
from pathlib import Path

from cluster import EVERMINT
from mocks.world import world
from replicas import METADATA_OVERRIDES
from sandbox import HERE

NOBODY = ["setpriv", "--reuid", "65534", "--regid", "65534", "--clear-groups"]
ROOT = HERE.parents[2]
IDENTITY = "git config --global user.name Developer; git config --global user.email developer@example.com"
PROJECTS = (f"code/{n}/project" for n in itertools.count())
MONITOR = "core.fsmonitor 'touch ~/ran; false'"


class Laptop:
    def __init__(self, site, home):
        self.home, self.directory = home, home
        # Apart from the paths, these only make the programs trust the mocks, which are on loopback.
        self.variables = {
            "HOME": str(home),
            "PATH": f"{home}/.cargo/bin:/usr/bin:/bin",
            "LANG": "C.UTF-8",
            "SSL_CERT_FILE": f"{home}/ca.pem",
            "EVERMINT_ISSUERS_ALLOW_LOOPBACK": "true",
            **METADATA_OVERRIDES,
        }
        os.chown(home, 65534, 65534)
        for name, copy in [("service-account.json", "sa.json"), ("ca.pem", "ca.pem"), ("server.key", "app.pem")]:
            self.write(copy, (site / name).read_text())
        self.run("mkdir -p .cargo/bin")
        shutil.copy(EVERMINT, home / ".cargo/bin/evermint")

    def write(self, name, text):
        path = self.home / name
        subprocess.run([*NOBODY, "mkdir", "-p", path.parent], check=True)
        path.write_text(text)
        os.chown(path, 65534, 65534)

    def shell(self, script):
        """The arguments of `subprocess.run` for a script that stops at its first error."""
        return {"args": [*NOBODY, "bash", "-ec", script], "cwd": self.directory, "env": self.variables, "text": True}

    def attempt(self, script):
        done = subprocess.run(
            **self.shell(script), input="", capture_output=True, timeout=300, check=False, start_new_session=True
        )
        print(f"$ {script}\n{done.stdout}{done.stderr}")
        return done

    def run(self, script):
        """Returns both outputs of a script that has to succeed."""
        done = self.attempt(f"exec 2>&1\n{script}")
        assert done.returncode == 0
        return done.stdout

    def run_at_terminal(self, script):
        """Returns what a script that has to succeed leaves on the screen."""
        screen, terminal = os.openpty()
        streams = {"stdin": subprocess.DEVNULL, "stdout": terminal, "stderr": terminal}
        shown = b""
        with subprocess.Popen(**self.shell(f"export NO_COLOR=1\n{script}"), **streams, start_new_session=True) as shell:
            os.close(terminal)
            # Linux reports the end of the output as an error.
            with contextlib.suppress(OSError):
                while part := os.read(screen, 4096):
                    shown += part
        os.close(screen)

        # A line of progress is erased.
        text = re.sub(r"(?m)^.*\r\x1b\[K", "", shown.decode().replace("\r\n", "\n"))
        print(f"$ {script}\n{text}")
        assert shell.returncode == 0
        return text

    def start_working(self):
        self.run(f"evermint up; evermint sandbox create work; {IDENTITY}; git config --global init.defaultBranch main")

    def kill_replica(self):
        process = os.pidfd_open(json.loads((self.home / ".evermint/process.json").read_text())["pid"])
        signal.pidfd_send_signal(process, signal.SIGKILL)
        # Until it has exited, its port accepts connections.
        assert select.select([process], [], [], 60)[0]
        os.close(process)


def isolated(script, options=""):
    return f"evermint agent run --isolate --sandbox work {options} -- bash -ec {shlex.quote(script)}"


@contextlib.contextmanager
def new_laptop(site, home=None):
    world.reset()
    with tempfile.TemporaryDirectory() as empty:
        laptop = Laptop(site, home or Path(empty))
        try:
            yield laptop
        finally:
            laptop.directory = laptop.home
            laptop.run("evermint down")


def hook(path):
    return f"mkdir -p $(dirname {path}); echo 'touch ~/ran' > {path}; chmod +x {path}"


def enter_new_project(laptop):
    project = next(PROJECTS)
    laptop.write(f"{project}/web/page", "text")
    laptop.directory = laptop.home / project
    laptop.run("rm -f ~/ran; git init -q; git add .; git commit -qm first")


@contextlib.contextmanager
def paused(laptop, before, after, options=""):
    """Runs an isolated script that waits in its middle."""
    shell = laptop.shell("exec " + isolated(f"{before}\necho; read -r\n{after}", options))
    with subprocess.Popen(**shell, stdin=subprocess.PIPE, stdout=subprocess.PIPE, start_new_session=True) as agent:
        assert agent.stdout.readline()
        yield agent
        agent.communicate("\n", timeout=60)


def files_to_review(output):
    """The files in the warning at the end of an isolated run."""
    report = output.partition("REVIEW THESE FILES")[2]
    return [line.strip() for line in report.splitlines() if line.startswith("    ")]


def kept_files(output):
    """The files that an isolated run has kept outside the project."""
    return re.findall(r"(?m)^    (/.*)", output)
