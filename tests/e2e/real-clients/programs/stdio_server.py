"""A stdio MCP server whose tool calls GitHub's API."""

import os

import httpx2
from mcp.server.mcpserver import MCPServer

server = MCPServer("github")


@server.tool()
def read_receipt() -> str:
    """Returns the repository's description."""
    headers = {"Authorization": f"Bearer {os.environ['GITHUB_TOKEN']}"}
    return httpx2.get("https://api.github.com/repos/acme/app", headers=headers).json()["description"]


server.run()
