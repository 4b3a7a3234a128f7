"""The MCP SDK: connects and calls one tool for each line of its input, and prints the result or the error."""

import asyncio
import os
import sys

import httpx2
from mcp import Client, MCPError
from mcp.client.streamable_http import streamable_http_client


async def call(tool):
    http = httpx2.AsyncClient(headers={"Authorization": f"Bearer {os.environ['MCP_ACCESS_TOKEN']}"}, timeout=240)
    try:
        async with Client(streamable_http_client("https://notes.example.com/mcp", http_client=http)) as client:
            print((await client.call_tool(tool)).content[0].text, flush=True)
    except* MCPError as errors:
        while isinstance(errors, ExceptionGroup):
            errors = errors.exceptions[0]
        print(errors, flush=True)


for line in sys.stdin:
    asyncio.run(call(line.strip()))
