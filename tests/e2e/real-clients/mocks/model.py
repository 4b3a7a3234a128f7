"""The model behind each API. It asks for one tool call, and then repeats the receipt from the tool's result."""

import json
from dataclasses import dataclass, field

from .world import world

# Names of the shell tools of Claude Code, opencode, Gemini CLI and the programs of this suite.
SHELLS = {"Bash", "bash", "run_shell_command", "shell"}
# Codex has one tool, `exec`, whose JavaScript calls the others.
SCRIPTS = {
    False: 'text(await tools.exec_command({cmd: "cat receipt"}))',
    True: "text(await tools.mcp__mcp__read_receipt({}))",
}


@dataclass
class Turn:
    """A text, or the call of `tool` with a text or with arguments."""

    text: str = ""
    tool: str = ""
    arguments: dict = field(default_factory=dict)


async def turn(model, body, tools):
    """The answer to `body`. `tools` has the JSON schema of each tool's arguments, by name."""
    if world.receipt in json.dumps(body):
        return Turn(f"The tool said {world.receipt}.")
    # The tool of the MCP server has a prefix in each agent.
    wants_mcp = "MCP server for the receipt" in json.dumps(body)
    fitting = [name for name in tools if (name.endswith("read_receipt") if wants_mcp else name in SHELLS)]
    name = "exec" if "exec" in tools else next(iter(fitting), None)
    if not name:
        return Turn(f"None of these tools helps: {' '.join(tools)}")
    if f'"{world.call_id}"' in json.dumps(body):
        return Turn(f"The tool gave no receipt: {json.dumps(body)[-3000:]}")
    world.models.add(model)
    await world.interrupt()
    if name == "exec":
        return Turn(SCRIPTS[wants_mcp], name)
    return Turn(tool=name, arguments=dict.fromkeys(tools[name].get("required", []), world.command))
