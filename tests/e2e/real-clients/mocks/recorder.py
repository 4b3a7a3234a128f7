"""Records the requests to the model APIs instead of serving them, while a test asks for that."""

from starlette.requests import Request
from starlette.responses import JSONResponse

from . import models
from .world import world


def recording(application):
    async def serve(scope, receive, send):
        request = Request(scope, receive) if scope["type"] == "http" else None
        if world.recorded is None or request is None or request.url.hostname not in models.HOSTS:
            return await application(scope, receive, send)

        world.recorded.append(
            {
                "method": request.method,
                "url": f"{request.url.hostname}{request.url.path}",
                "query": dict(request.query_params),
                "headers": dict(request.headers),
                "body": await request.body(),
            }
        )
        return await JSONResponse({})(scope, receive, send)

    return serve
