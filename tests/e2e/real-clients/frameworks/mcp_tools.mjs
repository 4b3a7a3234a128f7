// The MCP SDK: calls the tools that the arguments name, and prints each result or error.

import { Client } from "@modelcontextprotocol/sdk/client/index.js";
import { StreamableHTTPClientTransport } from "@modelcontextprotocol/sdk/client/streamableHttp.js";

const requestInit = { headers: { Authorization: `Bearer ${process.env.MCP_ACCESS_TOKEN}` } };
const client = new Client({ name: "notes-agent", version: "1" });
await client.connect(new StreamableHTTPClientTransport(new URL("https://notes.example.com/mcp"), { requestInit }));
for (const name of process.argv.slice(2)) {
  try {
    console.log((await client.callTool({ name, arguments: {} }, undefined, { timeout: 240000 })).content[0].text);
  } catch (error) {
    console.log(error.message);
  }
}
await client.close();
