"""Issuers and APIs under their real host names. Each accepts only tokens that it has issued and not revoked."""

from contextlib import asynccontextmanager

from starlette.applications import Starlette
from starlette.routing import Host, Router

from . import (
    documents,
    gateway,
    issuers,
    keys,
    models,
    narrowing,
    notes,
    people,
    services,
    tenants,
)
from .recorder import recording

HOSTS = {**gateway.HOSTS, **issuers.HOSTS, **models.HOSTS, **narrowing.HOSTS, **services.HOSTS, **tenants.HOSTS}
HOSTS |= documents.HOSTS | keys.HOSTS | notes.HOSTS
GRPC_HOSTS = documents.GRPC_HOSTS
# While a person is at the keyboard, the issuers respond to that person's tools instead of to service accounts.
HOSTS |= {
    host: [*routes, *HOSTS.get(host, [])] for host, routes in people.HOSTS.items()
}


@asynccontextmanager
async def mcp_servers(_):
    async with services.mcp_server.session_manager.run(), notes.sessions.run(), notes.json_sessions.run():
        yield


def application():
    routes = [Host(host, Router(routes)) for host, routes in HOSTS.items()]
    return recording(Starlette(routes=routes, lifespan=mcp_servers))
