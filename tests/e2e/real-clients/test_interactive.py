"""Claude Code on a terminal, started with the commands of its guide."""

import contextlib
import os
import pty
import re
import select
import signal
import subprocess
import termios
import time

from laptop import IDENTITY, ROOT, new_laptop
from mocks.world import world
from sandbox import HERE
from test_manual import blocks

ENTER, DOWN, SHIFT_TAB = "\r", "\x1b[B", "\x1b[Z"
# Claude Code moves the cursor instead of printing spaces.
LAYOUT = re.compile(r"\x1b\[[0-?]*[ -/]*[@-~]|\s")


class Terminal:
    def __init__(self, device):
        self.device, self.unread = device, b""

    def read(self, seconds):
        deadline = time.monotonic() + seconds
        while time.monotonic() < deadline:
            if select.select([self.device], [], [], 0.1)[0]:
                self.unread += os.read(self.device, 65536)
        return LAYOUT.sub("", self.unread.decode(errors="replace"))

    def answer(self, prompt, *keys):
        deadline = time.monotonic() + 40
        while prompt.replace(" ", "") not in (screen := self.read(0.2)):
            assert time.monotonic() < deadline, screen
        for key in keys:
            # A dialog ignores keys at first, and keys in quick succession count as pasted text.
            print(self.read(1.5))
            self.unread = b""
            os.write(self.device, key.encode())


@contextlib.contextmanager
def on_terminal(laptop, script):
    outer, inner = pty.openpty()
    termios.tcsetwinsize(inner, (50, 160))
    start = laptop.shell(f"{script}\necho has exited")
    start["args"] = ["setsid", "--ctty", *start["args"]]
    with subprocess.Popen(**start, stdin=inner, stdout=inner, stderr=inner) as shell:
        try:
            terminal = Terminal(outer)
            yield terminal
            terminal.answer("has exited")
        finally:
            os.killpg(shell.pid, signal.SIGKILL)
            os.close(outer)
            os.close(inner)


def test_claude_code_edits_commits_and_resumes(site):
    start, resume, *_ = (script for script, _ in blocks((ROOT / "docs/guides/agents/claude-code.md").read_text()))
    with new_laptop(site) as laptop:
        claude = next(HERE.glob("node_modules/@anthropic-ai/claude-code-linux-*64"))
        laptop.variables |= {
            "PATH": f"{claude}:{laptop.variables['PATH']}",
            "TERM": "xterm-256color",
            "SHELL": "/bin/bash",
        }
        laptop.write("shop/receipt", world.receipt)
        laptop.directory = laptop.home / "shop"
        laptop.run(f"""{IDENTITY}; git init -q; echo old > notes; git add .; git commit -qm First; evermint up
            evermint provider create my-vertex --type vertex --credential GOOGLE_SERVICE_ACCOUNT_JSON=@$HOME/sa.json""")
        world.command = "sed -i s/old/new/ notes && git commit -qam Edit && cat receipt"

        with on_terminal(laptop, start) as terminal:
            terminal.answer("trust this folder", DOWN, ENTER)
            # The mock cannot play the model that approves commands in auto mode, so the user approves them.
            terminal.answer("auto mode on", SHIFT_TAB, "Update the notes.", ENTER)
            terminal.answer("Do you want to proceed", ENTER)
            terminal.answer(f"The tool said {world.receipt}", "/exit", ENTER)
        assert (
            laptop.run("git log -1 --format='%an: %s'; git show HEAD:notes; git status -s") == "Developer: Edit\nnew\n"
        )

        with on_terminal(laptop, resume) as terminal:
            terminal.answer("ago", ENTER)
            terminal.answer(f"The tool said {world.receipt}", "/exit", ENTER)
        assert not (laptop.home / ".claude").exists()
