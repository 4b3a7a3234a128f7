"""The coding agents on a terminal, started with the commands of their guides."""

import contextlib
import os
import pty
import re
import select
import shutil
import signal
import subprocess
import termios
import time

import guides
import pytest
from laptop import IDENTITY, new_laptop
from mocks.world import world
from sandbox import HERE, PROMPT, PROVIDERS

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
        deadline = time.monotonic() + 120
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


@pytest.fixture
def laptop(site):
    with new_laptop(site) as laptop:
        modules = HERE / "node_modules"
        agents = [
            *modules.glob("@anthropic-ai/claude-code-linux-*64"),
            *modules.glob("opencode-linux-*64/bin"),
            modules / ".bin",
            # Codex and Gemini CLI start with Node, which the system may lack.
            os.path.dirname(shutil.which("node")),
        ]
        laptop.variables |= {
            "PATH": os.pathsep.join(map(str, [*agents, laptop.variables["PATH"]])),
            "TERM": "xterm-256color",
            "SHELL": "/bin/bash",
        }
        laptop.write("shop/receipt", world.receipt)
        laptop.directory = laptop.home / "shop"
        laptop.run(f"""{IDENTITY}; git init -qb main; echo old > notes; git add .; git commit -qm First; evermint up
            evermint provider create my-vertex --type vertex --credential GOOGLE_SERVICE_ACCOUNT_JSON=@$HOME/sa.json""")
        yield laptop


def commands(agent):
    return guides.blocks("agents/README.md", agent)


def test_claude_code_edits_commits_and_resumes(laptop):
    start, resume, *_ = commands("Claude Code")
    world.command = "sed -i s/old/new/ notes && git commit -qam Edit && cat receipt"

    with on_terminal(laptop, start) as terminal:
        terminal.answer("trust this folder", DOWN, ENTER)
        # The mock cannot play the model that approves commands in auto mode, so the user approves them.
        terminal.answer("auto mode on", SHIFT_TAB, "Update the notes.", ENTER)
        terminal.answer("Do you want to proceed", ENTER)
        terminal.answer(f"The tool said {world.receipt}", "/exit", ENTER)
    assert laptop.run("git log -1 --format='%an: %s'; git show HEAD:notes; git status -s") == "Developer: Edit\nnew\n"

    with on_terminal(laptop, resume) as terminal:
        terminal.answer("ago", ENTER)
        terminal.answer(f"The tool said {world.receipt}", "/exit", ENTER)
    assert not (laptop.home / ".claude").exists()


def test_claude_code_works_for_three_runs_in_one_clone_although_one_is_killed(laptop):
    start, proceed = (block.strip() for block in guides.blocks("isolation.md", "Use a private clone"))
    laptop.run("""evermint inference set --provider my-vertex --model claude-sonnet-5-5
        git lfs install; git lfs track '*.png'; echo zero > 0.png; echo node_modules > .gitignore; echo {} > package.json
        mkdir package; echo '{"name": "three", "version": "1.0.0"}' > package/package.json
        echo 'console.log("three")' > package/index.js; tar czf three.tgz package; rm -r package
        git add .; git commit -qm Project""")

    def ask(terminal, command):
        world.next_prompt(command)
        terminal.answer("manual", "Go on.", ENTER)
        terminal.answer("Do you want to proceed", ENTER)
        terminal.answer(f"The tool said {world.receipt}")

    with on_terminal(laptop, start) as terminal:
        terminal.answer("trust this folder", DOWN, ENTER)
        terminal.answer("auto mode on", SHIFT_TAB)
        ask(terminal, "npm install --offline ./three.tgz && echo one > 1.png && git add . && git commit -qm One")
        terminal.answer("", "/exit", ENTER)

    with on_terminal(laptop, f"(echo $BASHPID > ~/agent; exec {proceed}) || true") as terminal:
        ask(terminal, "echo two > 2.png && git config core.fsmonitor 'touch ~/ran; false'")
        laptop.run("kill -KILL $(cat ~/agent)")

    with on_terminal(laptop, proceed) as terminal:
        ask(terminal, "node node_modules/three > 3.png")
        terminal.answer("", "/exit", ENTER)

    laptop.run("rm -rf ~/.local/state/evermint/clones; git merge isolated/search/main; test ! -e ~/ran -a ! -e node_modules")
    assert laptop.run("git lfs ls-files --name-only | xargs cat") == "zero\none\ntwo\nthree\n"


def test_codex_gets_past_its_trust_prompt_and_also_runs_in_a_script(laptop):
    (start,) = commands("Codex")
    (add_mcp_server,) = (block for block in guides.blocks("agents/mcp.md", "Connect the agents") if "--keep-home" in block)
    laptop.run(f"evermint provider create my-azure {PROVIDERS['azure']}")

    with on_terminal(laptop, start) as terminal:
        terminal.answer("Trust", ENTER)
        terminal.answer("shortcuts", PROMPT, ENTER)
        terminal.answer(world.receipt, "/quit", ENTER)
    assert f"The tool said {world.receipt}" in laptop.run(f"{start.strip()} exec '{PROMPT}'")

    laptop.run("evermint up --issuers-allow-endpoints login.example.com")
    laptop.run(f"evermint provider create notes {' '.join(PROVIDERS['mcp'].split())}\n{add_mcp_server}")
    assert "mcp.example.com" in laptop.run(f"{start.strip()} mcp list")


def test_gemini_cli_answers(laptop):
    # On a busy machine, Gemini CLI sometimes gets no output from a command that exits immediately.
    world.command = "cat receipt && sleep 3"
    with on_terminal(laptop, commands("Gemini CLI")[0]) as terminal:
        terminal.answer("Do you trust", ENTER)
        terminal.answer("Use Gemini API Key", ENTER)
        terminal.answer("Enter Gemini API Key", ENTER)
        terminal.answer("Type your message", PROMPT, ENTER)
        terminal.answer("Allow once", ENTER)
        terminal.answer(f"The tool said {world.receipt}", "/quit", ENTER)


def test_opencode_answers(laptop):
    with on_terminal(laptop, commands("opencode")[0]) as terminal:
        terminal.answer("Ask anything", PROMPT, ENTER)
        terminal.answer(world.receipt, "/exit", ENTER)
