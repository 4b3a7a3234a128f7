"""Issuers that narrow tokens, and APIs that refuse what a token was not issued for."""

import asyncio
import json
import secrets
from urllib.parse import parse_qsl

from starlette.exceptions import HTTPException
from starlette.responses import JSONResponse, Response
from starlette.routing import Route

from . import issuers
from .world import world

LEVELS = ["read", "write", "admin"]
INSTALLED = {"repositories": ["api", "app", "web"], "permissions": {"contents": "write", "issues": "write"}}
ACCESS_TOKEN = "urn:ietf:params:oauth:token-type:access_token"
TOKEN_EXCHANGE = "urn:ietf:params:oauth:grant-type:token-exchange"


async def github_token(request):
    """docs.github.com/rest/apps/apps#create-an-installation-access-token-for-an-app

    A token has all that the installation has, unless the request names less. More is refused with 422.
    """
    asked = await request.json()
    repositories = asked.get("repositories") or INSTALLED["repositories"]
    permissions = asked.get("permissions") or INSTALLED["permissions"]
    if not set(repositories) <= set(INSTALLED["repositories"]):
        return JSONResponse({"message": "A repository does not exist or is not accessible to the installation."}, 422)
    for name, level in permissions.items():
        if name not in INSTALLED["permissions"] or LEVELS.index(level) > LEVELS.index(INSTALLED["permissions"][name]):
            return JSONResponse({"message": "The permissions requested are not granted to this installation."}, 422)
    token = world.issue("github", f"ghs_{secrets.token_hex(18)}")
    world.owners[token] = "globex" if "/installations/8/" in request.url.path else "acme"
    world.reach[token] = {"repositories": repositories, "permissions": permissions}
    answer = {"permissions": {**permissions, "metadata": "read"}, "repository_selection": "all"}
    if asked.get("repositories"):
        answer |= {"repository_selection": "selected", "repositories": [{"name": name} for name in repositories]}
    return JSONResponse({"token": token, "expires_at": issuers.expiry(), **answer}, 201)


def github_revoke(request):
    """docs.github.com/rest/apps/installations#revoke-an-installation-access-token"""
    world.accept_header("github", request)
    del world.tokens[world.used[-1][1]]
    return Response(status_code=204)


def github_allows(request, repository, level):
    """GitHub answers 404 for a repository that the token does not have, and 403 for a missing permission."""
    world.accept_header("github", request)
    reach = world.reach.get(world.used[-1][1], INSTALLED)
    is_own = request.path_params.get("owner", "acme") == world.owners.get(world.used[-1][1], "acme")
    if not is_own or repository not in reach["repositories"]:
        raise HTTPException(404, "Repository not found.")
    if reach["permissions"].get("contents") not in LEVELS[LEVELS.index(level) :]:
        raise HTTPException(403)


async def form(request):
    pairs = parse_qsl((await request.body()).decode())
    if len(pairs) != len(dict(pairs)):
        raise HTTPException(400, "RFC 6749 §3.2: a parameter must not be repeated")
    return dict(pairs)


async def google_sts(request):
    """cloud.google.com/iam/docs/downscoping-short-lived-credentials

    The request has these fields and no client. The answer may lack a lifetime.
    """
    asked = await form(request)
    boundary = json.loads(asked.pop("options"))["accessBoundary"]["accessBoundaryRules"]
    world.accept("google", asked.pop("subject_token"))
    if asked != {
        "grant_type": TOKEN_EXCHANGE,
        "subject_token_type": ACCESS_TOKEN,
        "requested_token_type": ACCESS_TOKEN,
    }:
        return refusal("invalid_request")
    token = world.issue("google")
    world.reach[token] = boundary
    return JSONResponse({"access_token": token, "issued_token_type": ACCESS_TOKEN, "token_type": "Bearer"})


def refusal(error):
    return JSONResponse({"error": error}, 400)


class Grant:
    """A grant with single-use refresh tokens. A second use of one revokes it (RFC 9700 §4.14.2)."""

    def __init__(self, scopes):
        self.id, self.scopes = secrets.token_hex(8), set(scopes)
        self.refresh_token = f"{self.id}-0"
        self.open = self.overlaps = self.reuses = self.mints = 0
        self.ignores_scope = False
        self.on_request = None  # runs before the token is spent; true if the request is dropped

    async def refresh(self, asked):
        """RFC 6749 §6: the access token may have fewer scopes; the new refresh token has those of the old one."""
        self.overlaps += self.open
        self.open += 1
        try:
            if self.on_request and await asyncio.to_thread(self.on_request):
                return Response(status_code=503)
            await asyncio.sleep(0.02)
            if self.reuses or asked["refresh_token"] != self.refresh_token:
                self.reuses += 1
                return refusal("invalid_grant")
            scopes = self.scopes if self.ignores_scope else set(asked.get("scope", "").split()) or self.scopes
            if not scopes <= self.scopes:
                return refusal("invalid_scope")
            self.mints += 1
            self.refresh_token = f"{self.id}-{self.mints}"
            return issue(scopes, asked, refresh_token=self.refresh_token)
        finally:
            self.open -= 1


def issue(scopes, asked, **more):
    token = world.issue("crm")
    world.reach[token] = {"scopes": scopes, "audience": asked.get("audience"), "resource": asked.get("resource")}
    answer = {"access_token": token, "token_type": "Bearer", "expires_in": issuers.LIFETIME}
    return JSONResponse({**answer, "scope": " ".join(scopes), **more})


async def token(request):
    asked = await form(request)
    if (asked["client_id"], asked["client_secret"]) != ("app", "secret"):
        return refusal("invalid_client")
    if asked["grant_type"] == "refresh_token":
        is_known = world.grant and asked["refresh_token"].startswith(world.grant.id)
        return await world.grant.refresh(asked) if is_known else refusal("invalid_grant")
    has = world.grant.scopes
    if asked["grant_type"] == TOKEN_EXCHANGE:
        # RFC 8693 §2.1
        if asked["subject_token_type"] != ACCESS_TOKEN or "refresh_token" in asked:
            return refusal("invalid_request")
        world.accept("crm", asked["subject_token"])
        has = world.reach[asked["subject_token"]]["scopes"]
    scopes = set(asked.get("scope", "").split()) or has
    return issue(scopes, asked) if scopes <= has else refusal("invalid_scope")


async def revoke(request):
    """RFC 7009 §2.1 lets an issuer revoke the grant with any of its tokens. This one does."""
    world.tokens.pop((await form(request))["token"], None)
    world.grant.refresh_token = None
    return Response()


HOSTS = {
    "sts.googleapis.com": [issuers.post("/v1/token", google_sts)],
    "id.example.com": [issuers.post("/token", token), issuers.post("/revoke", revoke)],
}
GITHUB = [
    issuers.post("/app/installations/{id}/access_tokens", github_token),
    Route("/installation/token", github_revoke, methods=["DELETE"]),
]
