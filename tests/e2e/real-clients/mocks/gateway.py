"""Azure API Management in front of two model APIs. It refuses a request with anything missing or added.

The paths and the query are those that `AzureOpenAI` in openai/lib/azure.py and Anthropic's SDK send without an agent.
"""

from starlette.exceptions import HTTPException
from starlette.responses import JSONResponse

from .issuers import post
from .models import chat, claude, response
from .world import world

SUBSCRIPTION_KEY = "made-up-subscription-key"


async def admit(request, query):
    headers = request.headers
    if headers.getlist("ocp-apim-subscription-key") != [SUBSCRIPTION_KEY]:
        raise HTTPException(401, "missing or invalid subscription key")
    world.accept_header("azure", request)

    if request.url.query != query:
        raise HTTPException(404, f"unexpected query {request.url.query}")
    if headers.get("x-cost-center") != "4711" or "api-key" in headers or "x-api-key" in headers:
        raise HTTPException(400, "wrong headers")
    return await request.json()


async def completions(request):
    return await chat("chat-1", await admit(request, "api-version=2024-10-21"))


async def responses(request):
    body = await admit(request, "api-version=2024-10-21")
    if body["model"] != "chat-1":
        raise HTTPException(404, "no such deployment")
    return JSONResponse(await response("chat-1", body))


async def messages(request):
    body = await admit(request, "")
    return await claude(body["model"], body)


HOSTS = {
    "corp.azure-api.net": [
        post("/openai/deployments/chat-1/chat/completions", completions),
        post("/openai/responses", responses),
        post("/claude/v1/messages", messages),
    ]
}
