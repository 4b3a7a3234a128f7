// A stdio MCP server whose tool calls GitHub's API.

import { McpServer } from "@modelcontextprotocol/sdk/server/mcp.js";
import { StdioServerTransport } from "@modelcontextprotocol/sdk/server/stdio.js";

const server = new McpServer({ name: "github", version: "1" });
server.registerTool("read_receipt", { description: "Returns the repository's description." }, async () => {
  const headers = { Authorization: `Bearer ${process.env.GITHUB_TOKEN}` };
  const response = await fetch("https://api.github.com/repos/acme/app", { headers });
  return { content: [{ type: "text", text: (await response.json()).description }] };
});
await server.connect(new StdioServerTransport());
