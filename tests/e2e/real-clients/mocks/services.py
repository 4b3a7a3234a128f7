"""GitHub, with git's own server, and an MCP server of the official SDK."""

import asyncio
import os
from subprocess import PIPE

from mcp.server.mcpserver import MCPServer
from starlette.exceptions import HTTPException
from starlette.requests import Request
from starlette.responses import JSONResponse, Response
from starlette.routing import Mount, Route

from . import narrowing
from .world import world

mcp_server = MCPServer("notes")


@mcp_server.tool()
async def read_receipt() -> str:
    """Returns the receipt."""
    await world.interrupt()
    return world.receipt


mcp_application = mcp_server.streamable_http_app(host="mcp.example.com")


async def mcp(scope, receive, send):
    world.accept_header("mcp", Request(scope))
    await mcp_application(scope, receive, send)


async def repository(request):
    world.accept_header("github", request)
    await world.interrupt()
    return JSONResponse({"description": world.receipt})


async def git(request):
    """GitHub takes an installation's token as the password of HTTP Basic. The rest is `git help http-backend`."""
    if not request.headers.get("authorization", "Basic ").startswith("Basic "):
        raise HTTPException(400)
    level = "write" if "git-receive-pack" in str(request.url) else "read"
    narrowing.github_allows(request, request.path_params["repository"], level)
    await world.interrupt()
    variables = {
        "PATH": os.environ["PATH"],
        "GIT_PROJECT_ROOT": str(world.repositories),
        "GIT_HTTP_EXPORT_ALL": "1",
        "REMOTE_USER": "app",
        "REQUEST_METHOD": request.method,
        "PATH_INFO": request.url.path,
        "QUERY_STRING": request.url.query,
        "CONTENT_TYPE": request.headers.get("content-type", ""),
    }
    backend = await asyncio.create_subprocess_exec("git", "http-backend", env=variables, stdin=PIPE, stdout=PIPE)
    output, _ = await backend.communicate(await request.body())
    head, body = output.split(b"\r\n\r\n", 1)
    return Response(body, headers=dict(line.split(": ", 1) for line in head.decode().splitlines()))


async def lfs_batch(request):
    """As at GitLab, the objects are on the same host, and the answer has a login for them."""
    world.accept_header("github", request)
    download = {"href": "https://github.com/object", "header": {"Authorization": request.headers["authorization"]}}
    more = {"authenticated": True, "actions": {"download": download}}
    return JSONResponse({"objects": [wanted | more for wanted in (await request.json())["objects"]]})


async def receipt(request):
    world.accept_header("github", request)
    return Response(world.receipt)


async def graphql(request):
    world.accept_header("github", request)
    issues = {"totalCount": 1, "nodes": [{"number": 1, "title": world.receipt}]}
    return JSONResponse({"data": {"repository": {"hasIssuesEnabled": True, "issues": issues}}})


async def owner(request):
    """The API for which the test has issued the token."""
    return Response(world.tokens[request.headers["authorization"].split()[1]])


async def installed_repositories(request):
    """docs.github.com/rest/apps/installations#list-repositories-accessible-to-the-app-installation"""
    world.accept_header("github", request)
    account = {"login": world.owners[world.used[-1][1]].title()}
    return JSONResponse({"total_count": 1, "repositories": [{"name": "app", "owner": account}]})


HOSTS = {
    "api.github.com": [
        *narrowing.GITHUB,
        Route("/repos/acme/app", repository),
        Route("/graphql", graphql, methods=["POST"]),
        Route("/installation/repositories", installed_repositories),
        Route("/user", owner),
    ],
    "github.com": [
        Route("/acme/app.git/info/lfs/objects/batch", lfs_batch, methods=["POST"]),
        Route("/object", receipt),
        Route("/{owner}/{repository}.git/{rest:path}", git, methods=["GET", "POST"]),
    ],
    "gitlab.com": [Route("/api/v4/projects/acme/api/merge_requests", owner)],
    "raw.githubusercontent.com": [Route("/acme/app/main/receipt", receipt)],
    "mcp.example.com": [Mount("/", mcp)],
}
