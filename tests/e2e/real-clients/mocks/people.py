"""The endpoints at which gcloud, az and aws log a person in and renew that person's tokens."""

import base64
import json
import secrets
import threading
import time
from urllib.parse import parse_qs, urlsplit

from starlette.responses import JSONResponse
from starlette.routing import Match, Route

from .world import world

TENANT = "11111111-2222-4333-8444-555555555555"
LIFETIME = 30


class People:
    def __init__(self):
        self.reset()

    def reset(self):
        self.at_keyboard = None  # who completes the next login
        self.sessions = {}  # the person of each login that has not ended
        self.subscriptions = {}  # the Azure subscription of each person who has one
        self.owners = {}  # the person of each access token

    def log_in(self):
        session = f"session-{secrets.token_hex(12)}"
        self.sessions[session] = self.at_keyboard
        return session

    def issue(self, api, person, token=None):
        token = world.issue(api, token)
        self.owners[token] = person
        expiry = threading.Timer(LIFETIME, world.tokens.pop, [token, None])
        expiry.daemon = True
        expiry.start()
        return token


people = People()


def encode(value):
    return base64.urlsafe_b64encode(json.dumps(value).encode()).decode().rstrip("=")


def jwt(**claims):
    now = int(time.time())
    claims = {"iat": now, "exp": now + LIFETIME, "jti": secrets.token_hex(8), **claims}
    return f"{encode({'alg': 'RS256'})}.{encode(claims)}.c2lnbmF0dXJl"


async def read_form(request):
    return {name: values[0] for name, values in parse_qs((await request.body()).decode()).items()}


async def google_token(request):
    """The refusal is the one of Google Cloud session control: support.google.com/a/answer/9368756."""
    form = await read_form(request)
    session = form.get("refresh_token") or people.log_in()
    person = people.sessions.get(session)
    if not person:
        description = "reauth related error (invalid_rapt)"
        refusal = {"error": "invalid_grant", "error_description": description, "error_subtype": "invalid_rapt"}
        return JSONResponse(refusal, 400)

    answer = {"access_token": people.issue("google", person), "token_type": "Bearer", "expires_in": LIFETIME}
    answer["id_token"] = jwt(sub=person, email=person)
    if "code" in form:
        answer["refresh_token"] = session
    return JSONResponse(answer)


def entra_metadata(request):
    base = f"https://login.microsoftonline.com/{request.path_params['tenant']}"
    endpoints = {"authorization": "authorize", "token": "token", "device_authorization": "devicecode"}
    metadata = {f"{name}_endpoint": f"{base}/oauth2/v2.0/{path}" for name, path in endpoints.items()}
    return JSONResponse({"issuer": f"{base}/v2.0", **metadata})


def entra_device_code(_):
    code = {"device_code": "d", "user_code": "u", "verification_uri": "https://login.example.com", "message": "Go on."}
    return JSONResponse({**code, "expires_in": 900, "interval": 1})


async def entra_token(request):
    """learn.microsoft.com/entra/identity-platform/reference-error-codes"""
    form = await read_form(request)
    session = form.get("refresh_token") or people.log_in()
    person = people.sessions.get(session)
    if not person:
        description = "AADSTS70043: The refresh token has expired due to sign-in frequency checks."
        return JSONResponse({"error": "invalid_grant", "error_description": description, "error_codes": [70043]}, 400)

    identity = {"oid": person, "sub": person, "tid": TENANT, "upn": person, "preferred_username": person}
    issuer = f"https://login.microsoftonline.com/{TENANT}/v2.0"
    return JSONResponse(
        {
            "access_token": people.issue("azure", person, jwt(**identity)),
            "token_type": "Bearer",
            "expires_in": LIFETIME,
            "refresh_token": session,
            "id_token": jwt(iss=issuer, aud=form["client_id"], **identity),
            "client_info": encode({"uid": person.replace(".", "-"), "utid": TENANT}),
        }
    )


def azure_subscriptions(_):
    """learn.microsoft.com/rest/api/resources/subscriptions/list"""
    name = people.subscriptions.get(people.at_keyboard)
    subscription = {"id": f"/subscriptions/{name}", "subscriptionId": name, "displayName": name, "state": "Enabled"}
    return JSONResponse({"value": [{**subscription, "tenantId": TENANT}] if name else []})


def aws_credentials(request):
    """GetRoleCredentials of the IAM Identity Center portal."""
    person = people.sessions.get(request.headers["x-amz-sso_bearer_token"])
    if not person:
        refusal = {"message": "Session token not found or invalid"}
        return JSONResponse(refusal, 401, {"x-amzn-errortype": "UnauthorizedException"})

    credentials = {
        "accessKeyId": "ASIA" + secrets.token_hex(8).upper(),
        "secretAccessKey": secrets.token_hex(20),
        "sessionToken": people.issue("aws", request.query_params["role_name"]),
        "expiration": int((time.time() + LIFETIME) * 1000),
    }
    return JSONResponse({"roleCredentials": credentials})


def bedrock_chat(request):
    """A short-term API key of Bedrock is a presigned URL with the session token."""
    key = request.headers["authorization"].removeprefix("Bearer bedrock-api-key-")
    query = parse_qs(urlsplit("//" + base64.b64decode(key).decode()).query)
    world.accept("aws", query["X-Amz-Security-Token"][0])
    choice = {"index": 0, "finish_reason": "stop", "message": {"role": "assistant", "content": "Hello."}}
    return JSONResponse({"id": "c", "object": "chat.completion", "model": "m", "choices": [choice]})


class PersonalRoute(Route):
    """A route that exists only while a person is at the keyboard."""

    def matches(self, scope):
        return super().matches(scope) if people.at_keyboard else (Match.NONE, {})


def post(path, endpoint):
    return PersonalRoute(path, endpoint, methods=["POST"])


def constant(**answer):
    return lambda _: JSONResponse(answer)


HOSTS = {
    "oauth2.googleapis.com": [post("/token", google_token)],
    "login.microsoftonline.com": [
        Route("/{tenant}/v2.0/.well-known/openid-configuration", entra_metadata),
        post("/{tenant}/oauth2/v2.0/devicecode", entra_device_code),
        post("/{tenant}/oauth2/v2.0/token", entra_token),
    ],
    "management.azure.com": [Route("/subscriptions", azure_subscriptions)],
    "oidc.us-east-1.amazonaws.com": [
        post("/client/register", constant(clientId="c", clientSecret="s", clientSecretExpiresAt=4_000_000_000)),
        post(
            "/device_authorization",
            constant(
                deviceCode="d",
                userCode="u",
                verificationUri="https://login.example.com",
                verificationUriComplete="https://login.example.com/u",
                expiresIn=600,
                interval=1,
            ),
        ),
        post("/token", lambda _: JSONResponse({"accessToken": people.log_in(), "expiresIn": 28_800})),
    ],
    "portal.sso.us-east-1.amazonaws.com": [Route("/federation/credentials", aws_credentials)],
    "bedrock-runtime.us-east-1.amazonaws.com": [post("/openai/v1/chat/completions", bedrock_chat)],
}
