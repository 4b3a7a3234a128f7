"""Records the requests to the model APIs instead of serving them, while a test asks for that."""

from starlette.requests import HTTPConnection, Request
from starlette.responses import JSONResponse

from . import models
from .world import world


def recording(application):
    async def serve(scope, receive, send):
        request = HTTPConnection(scope) if scope["type"] in ("http", "websocket") else None
        if world.recorded is None or request is None or request.url.hostname not in models.HOSTS:
            return await application(scope, receive, send)

        is_http = scope["type"] == "http"
        world.recorded.append(
            {
                "method": scope.get("method", "UPGRADE"),
                "url": f"{request.url.hostname}{request.url.path}",
                "query": dict(request.query_params),
                "headers": dict(request.headers),
                "body": await Request(scope, receive).body() if is_http else b"",
            }
        )
        return await JSONResponse(world.response, 200 if is_http else 400)(scope, receive, send)

    return serve
