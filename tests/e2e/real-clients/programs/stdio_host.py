"""The MCP SDK as the host of a stdio server, whose settings are the first argument."""

import asyncio
import json
import os
import sys

from mcp import Client, StdioServerParameters, stdio_client


async def main():
    [settings] = json.loads(sys.argv[1])["mcpServers"].values()
    settings["env"] = {name: os.path.expandvars(value) for name, value in settings["env"].items()}
    async with Client(stdio_client(StdioServerParameters(**settings))) as client:
        print((await client.call_tool("read_receipt")).content[0].text)


asyncio.run(main())
