"""A user of a replica, with a workspace, a home directory and a project of their own."""

from __future__ import annotations

import os
import shutil
import subprocess
import tempfile
from pathlib import Path

from harness import HERE, Replica, run

# The agent's way out. Nothing listens there, so no call leaves the machine.
CLOSED_PROXY = "http://127.0.0.1:1"
PYTHON = ["/usr/bin/python3", "-I", "-S", "-B"]


class User:
    def __init__(self, replica: Replica, root: Path, workspace: str) -> None:
        self.replica, self.workspace = replica, workspace
        self.directory = Path(tempfile.mkdtemp(prefix="user-", dir=root))
        self.home, self.project, tmp = (self.directory / name for name in ("home", "project", "tmp"))
        for directory in (self.home, self.project, tmp):
            directory.mkdir()
        shutil.copy(HERE / "probe.py", self.project)

        self.variables = {"PATH": "/usr/bin:/bin", "HOME": str(self.home), "TMPDIR": str(tmp), "LC_ALL": "C.UTF-8"}
        self.variables |= dict.fromkeys(["HTTP_PROXY", "HTTPS_PROXY"], CLOSED_PROXY)

    def command(self, line: str) -> list[str]:
        """No argument in `line` contains a space."""
        return [
            str(self.replica.program),
            "--gateway",
            f"http://{self.replica.api}",
            "--workspace",
            self.workspace,
            *line.split(),
        ]

    def administer(self, line: str) -> str:
        """Runs a command that has to succeed, beside the replica's files."""
        return self.replica.call(f"--workspace {self.workspace} {line}").stdout

    def run(self, line: str, *more: str) -> subprocess.CompletedProcess[str]:
        return run(*self.command(line), *more, env=self.variables, cwd=self.project, check=False)

    def run_agent(self, options: str, *program: str) -> subprocess.CompletedProcess[str]:
        # The agent ignores the variables for proxies.
        return self.run(f"agent run {options} --proxies {CLOSED_PROXY} --", *program)

    def run_at_terminal(self, line: str, typed_ahead: str = "", seconds: float = 20) -> str:
        """Runs a command as `ssh -t` does, without a person. Says whether it is still waiting after `seconds`."""
        keyboard, terminal = os.openpty()
        os.write(keyboard, typed_ahead.encode())
        streams = dict.fromkeys(["stdin", "stdout", "stderr"], terminal)
        process = subprocess.Popen(
            self.command(line), env=self.variables, cwd=self.project, start_new_session=True, **streams
        )
        try:
            return f"exits with {process.wait(seconds)}"
        except subprocess.TimeoutExpired:
            return "waits"
        finally:
            process.kill()
            process.wait()
            os.close(keyboard)
            os.close(terminal)
