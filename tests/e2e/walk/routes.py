"""The steps that change the routes of the provider `llm`, whose key belongs to a company's gateway."""

import json
import re
import sys
from dataclasses import dataclass, field
from pathlib import Path

from hosts import GATEWAYS, VENDOR
from issuer import new_secret
from rules import check

ROUTES = ["inference.local", "fast"]
TASK = Path(__file__).with_name("task.py").resolve()


@dataclass
class Routing:
    """What the operator has asked for, by docs/reference/destinations.md."""

    key: str = field(default_factory=new_secret)
    targets: dict = field(default_factory=dict)
    last_target: str | None = None
    allow_vendor_hosts: bool | None = None

    @property
    def servers(self):
        """A key without routes keeps its last server."""
        return set(self.targets.values()) or {self.last_target}

    @property
    def allows_vendor(self):
        if VENDOR in self.targets.values():
            return True
        return VENDOR in self.servers if self.allow_vendor_hosts is None else self.allow_vendor_hosts


def set_up_routes(world):
    (world.cluster.directory / "vendor.yaml").write_text(world.hosts.profile())
    world.cluster.require("provider profile import vendor.yaml")
    world.cluster.require(f"provider create llm --type=vendor --credential=MODEL_KEY={world.routing.key}")
    world.cluster.require(f"inference set --provider=llm --model=m --no-check --url={world.hosts[GATEWAYS[0]].url}")
    world.routing.targets[ROUTES[0]] = GATEWAYS[0]


def set_route(world):
    """Sets a route by a command or by a file, and sometimes forgets its URL or its key."""
    routing = world.routing
    name = world.random.choice(ROUTES)
    target = world.random.choice([*GATEWAYS, *GATEWAYS, VENDOR, None, None])
    url = world.hosts[target].url if target else ""

    lacks_key = target in GATEWAYS and routing.servers.isdisjoint([target, VENDOR]) and world.random.random() < 0.3
    names_key = target and not lacks_key

    route = {"name": name, "provider": "llm", "model": f"m{world.random.randrange(100)}"}
    if world.random.random() < 0.5:
        line = f"inference set {name} --provider=llm --model={route['model']} --no-check --url={url}"
        line += " --credential-key=MODEL_KEY" if names_key else ""
    else:
        declared = {**route, "url": url} if url else route
        declared |= {"credential_key": "MODEL_KEY"} if names_key else {}
        (world.cluster.directory / "route.yaml").write_text(json.dumps({"set": "walk", "routes": [declared]}))
        line = "apply -f route.yaml"

    leaves_gateway = routing.targets.get(name) in GATEWAYS and not routing.allow_vendor_hosts
    if lacks_key or (not target and (leaves_gateway or not routing.allows_vendor)):
        world.run_without_effect(line, expect=(1, 2))
    else:
        world.run(line)
        routing.targets[name] = target or VENDOR
    check_destinations(world)


def delete_routes(world):
    routing = world.routing
    names = world.random.sample(ROUTES, world.random.randint(1, len(ROUTES)))
    world.run(f"inference delete {' '.join(names)}")

    for name in names:
        routing.last_target = routing.targets.pop(name, routing.last_target)
    check_destinations(world)


def decide_on_vendor(world):
    allows = world.random.random() < 0.4
    world.run(f"provider update llm --config=allow_vendor_hosts={json.dumps(allows)}")
    world.routing.allow_vendor_hosts = allows
    check_destinations(world)


def without_added_server(world, exported):
    """Only a setting can keep a gateway's key without routes from the vendor in another cluster, so an export adds one."""
    routing = world.routing
    if routing.targets or routing.last_target == VENDOR or routing.allow_vendor_hosts is not None:
        return exported

    setting = f"server.MODEL_KEY: https://{world.hosts[routing.last_target].address}"
    check("a secret reaches only its listed destinations", setting in exported, exported)
    return re.sub(rf" *config:\n *{re.escape(setting)}\n", "", exported)


def check_destinations(world):
    """Runs a task that tries all routes and all hosts, and compares who got the key with the listed destinations."""
    routing = world.routing
    urls = [host.url for host in world.hosts.values()]
    world.run(f"agent run --provider=llm -- {sys.executable} {TASK} {' '.join([*routing.targets, *urls])}")
    receivers = world.hosts.take_receivers(routing.key)

    [credential] = world.cluster.api("GET", "providers/llm?consistent=true")["provider"]["credentials"]
    addresses = {destination.partition("/")[0] for destination in credential["destinations"]}
    listed = {name for name, host in world.hosts.items() if host.address in addresses}
    check("a secret reaches only its listed destinations", receivers <= listed, f"{receivers} got it; listed: {listed}")

    wanted = {*routing.targets.values(), *([VENDOR] if routing.allows_vendor else [])}
    check(
        "the destinations are those asked for",
        receivers == listed == wanted,
        f"{receivers}, {listed}, {routing.targets}",
    )
