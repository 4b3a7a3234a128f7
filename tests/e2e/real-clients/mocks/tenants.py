"""Services with a host for each customer."""

from starlette.responses import JSONResponse
from starlette.routing import Route

from .issuers import oauth, post
from .world import world


def tickets(request):
    world.accept_header("desk", request)
    return JSONResponse({})


API = [Route("/tickets", tickets), Route("/public", lambda _: JSONResponse({}))]
HOSTS = {
    "acme.zendesk.com": [post("/oauth/tokens", oauth("desk")), *API],
    "globex.zendesk.com": API,
    "acme.my.salesforce.com": [post("/services/oauth2/token", oauth("desk")), *API],
    "globex.my.salesforce.com": API,
}
