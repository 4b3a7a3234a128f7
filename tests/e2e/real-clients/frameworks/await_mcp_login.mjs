// The MCP SDK: connects and calls one tool for each line of its input, and prints the result or the error.

import { createInterface } from "node:readline";
import { Client } from "@modelcontextprotocol/sdk/client/index.js";
import { StreamableHTTPClientTransport } from "@modelcontextprotocol/sdk/client/streamableHttp.js";

const requestInit = { headers: { Authorization: `Bearer ${process.env.MCP_ACCESS_TOKEN}` } };
for await (const name of createInterface({ input: process.stdin })) {
  const client = new Client({ name: "notes-agent", version: "1" });
  try {
    await client.connect(new StreamableHTTPClientTransport(new URL("https://notes.example.com/mcp"), { requestInit }));
    console.log((await client.callTool({ name, arguments: {} })).content[0].text);
  } catch (error) {
    console.log(error.message.replaceAll("\n", " "));
  }
  await client.close();
}
