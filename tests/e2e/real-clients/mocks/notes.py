"""An MCP server of the official SDK with several tools, which records the ones that run."""

import zlib

from mcp.server.mcpserver import MCPServer
from starlette.requests import Request
from starlette.routing import Mount

from .world import world

server = MCPServer("notes")


@server.tool()
async def read_note(text: str = "") -> str:
    """Returns the receipt."""
    world.tools.append("read_note")
    await world.interrupt()
    return world.receipt


@server.tool()
async def delete_notes() -> str:
    """Deletes all notes."""
    world.tools.append("delete_notes")
    return "deleted"


# Without sessions, one request is enough to call a tool.
application = server.streamable_http_app(host="notes.example.com", stateless_http=True)
sessions = server.session_manager
# This one sends the head of its response only when the tool is done.
json_application = server.streamable_http_app(
    host="notes.example.com", stateless_http=True, json_response=True, streamable_http_path="/json/mcp"
)
json_sessions = server.session_manager
# The older transport, at /sse and /messages/.
sse_application = server.sse_app(host="notes.example.com")


def with_gzip(send):
    """Compresses a response in pieces, whatever the request accepts."""
    encoder = zlib.compressobj(wbits=16 + zlib.MAX_WBITS)

    async def send_compressed(message):
        if message["type"] == "http.response.start":
            message["headers"] = [*message["headers"], (b"content-encoding", b"gzip")]
        else:
            message["body"] = encoder.compress(message.get("body", b"")) + encoder.flush(zlib.Z_SYNC_FLUSH)
        await send(message)

    return send_compressed


async def with_token(scope, receive, send):
    world.accept_header("mcp", Request(scope))
    if world.compresses_events and scope["path"] == "/sse":
        send = with_gzip(send)
    await {"/mcp": application, "/json/mcp": json_application}.get(scope["path"], sse_application)(scope, receive, send)


HOSTS = {"notes.example.com": [Mount("/", with_token)]}
