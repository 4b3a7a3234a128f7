"""LangChain's MCP adapter, with version 1 of the SDK: calls the tools that the arguments name in one session.

It prints each result or error, after the seconds that it took.
"""

import asyncio
import os
import sys
import time

from langchain_mcp_adapters.client import MultiServerMCPClient
from langchain_mcp_adapters.tools import load_mcp_tools
from mcp import McpError

URL = os.environ["MCP_URL"]
SERVER = {
    "transport": "sse" if URL.endswith("/sse") else "streamable_http",
    "url": URL,
    "headers": {"Authorization": f"Bearer {os.environ['MCP_ACCESS_TOKEN']}"},
}
if "USER_AGENT" in os.environ:
    SERVER["headers"]["User-Agent"] = os.environ["USER_AGENT"]


async def main():
    async with MultiServerMCPClient({"notes": SERVER}).session("notes") as session:
        tools = {tool.name: tool for tool in await load_mcp_tools(session)}
        for name in sys.argv[1:]:
            start = time.monotonic()
            try:
                result = (await asyncio.wait_for(tools[name].ainvoke({}), 60))[0]["text"]
            except McpError as error:
                result = error
            print(f"{time.monotonic() - start:.2f}", result)


asyncio.run(main())
