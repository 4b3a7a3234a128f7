"""Issuers and APIs under their real host names. Each accepts only tokens that it has issued and not revoked."""

from starlette.applications import Starlette
from starlette.routing import Host, Router

from . import gateway, issuers, models, narrowing, services

HOSTS = {**gateway.HOSTS, **issuers.HOSTS, **models.HOSTS, **narrowing.HOSTS, **services.HOSTS}


def application():
    routes = [Host(host, Router(routes)) for host, routes in HOSTS.items()]
    return Starlette(routes=routes, lifespan=lambda _: services.mcp_server.session_manager.run())
