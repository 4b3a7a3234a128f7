"""APIs that take a key. Each refuses a bad one as its vendor does."""

from starlette.responses import JSONResponse
from starlette.routing import Route

from . import models
from .issuers import post
from .world import world


async def gemini(request):
    key = request.headers.get("x-goog-api-key") or request.query_params.get("key")
    if key not in world.tokens:
        details = [{"@type": "type.googleapis.com/google.rpc.ErrorInfo", "reason": "API_KEY_INVALID"}]
        return JSONResponse({"error": {"code": 400, "status": "INVALID_ARGUMENT", "details": details}}, 400)
    world.accept("gemini", key)
    return await models.gemini(request.path_params["model"], await request.json(), False)


def chat(api):
    def respond(request):
        world.accept_header(api, request)
        choice = {"index": 0, "finish_reason": "stop", "message": {"role": "assistant", "content": "Hello."}}
        head = {"id": "chat_1", "created": 1, "model": "model", "system_fingerprint": "none"}
        return JSONResponse({**head, "object": "chat.completion", "choices": [choice]})

    return respond


def anything(api):
    def respond(request):
        world.accept_header(api, request)
        return JSONResponse({"name": "ann", "object": "balance"})

    return respond


def datadog(request):
    if request.headers.get("dd-api-key") not in world.tokens:
        return JSONResponse({"errors": ["Forbidden"]}, 403)
    world.accept("datadog", request.headers["dd-api-key"])
    return JSONResponse({"valid": True})


HOSTS = {
    "generativelanguage.googleapis.com": [
        post("/{version}/models/{model}:generateContent", gemini),
        post("/v1beta/openai/chat/completions", chat("gemini")),
    ],
    "openrouter.ai": [post("/api/v1/chat/completions", chat("openrouter"))],
    "huggingface.co": [Route("/api/whoami-v2", anything("huggingface"))],
    "router.huggingface.co": [post("/v1/chat/completions", chat("huggingface"))],
    "api.stripe.com": [Route("/v1/balance", anything("stripe"))],
    "api.datadoghq.com": [Route("/api/v1/validate", datadog)],
}
