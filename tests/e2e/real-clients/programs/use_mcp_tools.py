"""The MCP SDK: calls the tools that the arguments name, and prints each result or error."""

import asyncio
import os
import sys

import httpx2
from mcp import Client, MCPError
from mcp.client.streamable_http import streamable_http_client


async def main():
    http = httpx2.AsyncClient(headers={"Authorization": f"Bearer {os.environ['MCP_ACCESS_TOKEN']}"}, timeout=240)
    async with Client(streamable_http_client("https://notes.example.com/mcp", http_client=http)) as client:
        for tool in sys.argv[1:]:
            try:
                print((await client.call_tool(tool)).content[0].text)
            except MCPError as error:
                print(error)


asyncio.run(main())
