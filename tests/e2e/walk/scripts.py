"""Random scripts as users write them: realistic names, several keys, routes, files, and omitted options.

Unlike the steps of a walk, a script expects nothing. An earlier release supplies the expected results.
"""

import json
import random
import re
import shlex
from dataclasses import dataclass, field

from hosts import GATEWAYS, VENDOR

CLIENT_SECRET = "made-up-client-secret"
ROUTES = ["inference.local", "inference.local", "fast"]

# The provider types, with the name of the key that each one's profile declares.
DECLARED_KEYS = {
    "openai": "OPENAI_API_KEY",
    "anthropic": "ANTHROPIC_API_KEY",
    "azure-openai": "AZURE_OPENAI_API_KEY",
    "vendor": "MODEL_KEY",
    "generic": "API_KEY",
    "generic-oauth2": "API_KEY",
}
SERVICES = ["CF_ACCESS", "DATADOG", "GATEWAY", "HELICONE", "LITELLM", "PORTKEY", "SLACK", "STRIPE"]
NOUNS = ["API_KEY", "API_KEY", "TOKEN", "ACCESS_TOKEN", "CLIENT_ID", "CLIENT_SECRET", "SECRET_KEY", "PRIVATE_KEY", "PASSWORD"]


@dataclass(frozen=True)
class Command:
    words: tuple
    stdin: str = ""
    variables: tuple = ()

    def __str__(self):
        words = [*map("=".join, self.variables), "evermint", *self.words]
        return shlex.join(words) + (f" <<<{shlex.quote(self.stdin)}" if self.stdin else "")

    def before_declared_names(self):
        """The same command for 0.1.11, which takes a credential of any name."""
        words = tuple(word.replace("--add-credential", "--credential") for word in self.words)
        return Command(words, re.sub(r', "extra_credentials": \[.*?\]', "", self.stdin), self.variables)


@dataclass
class Provider:
    """What the script's author believes. A refused command makes that wrong, as it does for real scripts."""

    name: str
    kind: str
    config: dict
    keys: dict = field(default_factory=dict)

    def is_extra(self, key):
        return self.kind.startswith("generic") or key != DECLARED_KEYS[self.kind]

    def credential_options(self, values):
        return [f"--{'add-' * self.is_extra(key)}credential={key}={value}" for key, value in values.items()]


def command(line, *more):
    return Command((*line.split(), *more))


# Stands for the end of each script: its export is applied in an empty workspace.
EXPORT = command("export")


def options(flag, values):
    return [f"--{flag}={name}={value}" for name, value in values.items()]


class Author:
    """Writes the script of one seed. Each provider is attached to a sandbox of the same name."""

    def __init__(self, seed, hosts, issuer):
        self.random = random.Random(seed)
        self.hosts = hosts
        self.issuer = issuer
        self.providers = []
        self.routes = {}
        self.secrets = 0
        self.files = []

    def write(self, steps):
        weights = {
            self.create_provider: 1,
            self.set_route: 5,
            self.edit_route: 3,
            self.delete_route: 1,
            self.add_key: 3,
            self.replace_value: 1,
            self.remove_key: 1,
            self.exchange_key: 4,
            self.change_setting: 2,
            self.apply_file: 4,
            self.apply_earlier_file: 3,
            self.move_key: 4,
            self.try_route: 2,
        }
        script = [*self.create_provider(None), *self.set_route(self.providers[0])]
        for step in self.random.choices(list(weights), list(weights.values()), k=steps):
            script += step(self.random.choice(self.providers))
        return script

    def sometimes(self, probability):
        return self.random.random() < probability

    def new_key(self, provider, name=None):
        declared = DECLARED_KEYS[provider.kind]
        # Without a vendor's variable to go by, users name a key after its provider.
        if not name and self.sometimes(0.6 if provider.kind.startswith("generic") else 0.1):
            name = f"{provider.name.upper().replace('-', '_')}_{self.random.choice(NOUNS)}"
        name = name or self.random.choice([
            declared,
            f"{declared}_{self.random.choice(['2', 'OLD', 'PROD'])}",
            f"KEY_{self.random.randrange(2024, 2028)}",
            *(f"{self.random.choice(SERVICES)}_{self.random.choice(NOUNS)}" for _ in range(2)),
        ])  # fmt: skip
        self.secrets += 1
        provider.keys[name] = f"sk-{self.secrets}-{name}"
        return {name: provider.keys[name]}

    def url(self, provider):
        gateways = [*(self.hosts[name].url for name in GATEWAYS), "https://llm.example/v1"]
        own = {
            "openai": ["https://api.openai.com/v1"],
            "anthropic": ["https://api.anthropic.com"],
            "azure-openai": [f"https://{name}.openai.azure.com/openai/v1" for name in ("east", "west")],
            "vendor": [self.hosts[VENDOR].url],
        }
        return self.random.choice(gateways + own.get(provider.kind, []))

    def address_setting(self, provider):
        match provider.kind:
            case "openai" | "anthropic":
                return {"base_url": self.url(provider)}
            case "azure-openai":
                return {"resource": self.random.choice(["east", "west"])}
            case "generic" | "generic-oauth2":
                return {"API_HOST": self.random.choice(["app.example", "api.example"])}
        return {}

    def create_provider(self, _):
        name = self.random.choice(SERVICES).lower().replace("_", "-")
        if any(other.name == name for other in self.providers):
            name += f"-{len(self.providers)}"
        provider = Provider(name, self.random.choice(["openai", *DECLARED_KEYS]), {})
        self.providers.append(provider)
        if provider.kind == "generic" or self.sometimes(0.6):
            provider.config = self.address_setting(provider)
        self.new_key(provider, DECLARED_KEYS[provider.kind] if self.sometimes(0.5) else None)
        while self.sometimes(0.3):
            self.new_key(provider)

        line = f"provider create {provider.name} --type={provider.kind}"
        if provider.kind == "generic-oauth2":
            provider.config["client_id"] = "machine"
            line += f" --credential-key=MINTED --token-url={self.issuer.url}/token"
            line += f" --credential=client_secret={CLIENT_SECRET}"
        yield command(line, *options("config", provider.config), *provider.credential_options(provider.keys))
        yield command(f"sandbox create {provider.name} --provider={provider.name}")

    def new_route(self, provider):
        route = {"name": self.random.choice(ROUTES), "provider": provider.name, "model": "m"}
        if provider.kind.startswith("generic"):
            route |= {"url": self.url(provider), "protocol": "openai"}
        elif self.sometimes(0.5):
            route["url"] = self.url(provider)
        if provider.keys and self.sometimes(0.5):
            route["credential_key"] = self.random.choice(list(provider.keys))
        if len(provider.keys) > 1 and self.sometimes(0.2):
            route["headers"] = {"X-Gateway-Key": f"{{{self.random.choice(list(provider.keys))}}}"}
        self.routes[route["name"]] = route
        return route

    def route_command(self, route):
        flags = [f"--{key.replace('_', '-')}={value}" for key, value in route.items() if key not in ("name", "headers")]
        headers = [f"--header={name}: {value}" for name, value in route.get("headers", {}).items()]
        return command(f"inference set {route['name']} --no-check", *flags, *headers)

    def set_route(self, provider):
        yield self.route_command(self.new_route(provider))

    def try_route(self, provider):
        """Sets a route, and deletes it again."""
        route = {"name": "trial", "provider": provider.name, "model": "m", "url": self.url(provider), "protocol": "openai"}
        if provider.keys and self.sometimes(0.5):
            route["credential_key"] = self.random.choice(list(provider.keys))
        yield self.route_command(route)
        yield command("inference delete trial")

    def edit_route(self, _):
        """Sets a route again with a small change, and without its key."""
        if route := self.routes.get(self.random.choice(ROUTES)):
            route.pop("credential_key", None)
            if "url" in route and self.sometimes(0.5):
                route["url"] = f"{route['url'].partition('?')[0]}?api-version={self.random.randrange(2024, 2028)}-06-01"
            else:
                route["model"] = f"m{self.random.randrange(10)}"
            yield self.route_command(route)

    def delete_route(self, _):
        name = self.random.choice(ROUTES)
        self.routes.pop(name, None)
        yield command(f"inference delete {name}")

    def update(self, provider, *flags):
        return command(f"provider update {provider.name}", *flags)

    def add_key(self, provider):
        yield self.update(provider, *provider.credential_options(self.new_key(provider)))

    def replace_value(self, provider):
        name = self.random.choice(list(provider.keys) or [None])
        yield self.update(provider, *provider.credential_options(self.new_key(provider, name)))

    def move_key(self, provider):
        """Gives a new value together with an address. The provider's file stays as it is."""
        name = self.random.choice(list(provider.keys) or [DECLARED_KEYS[provider.kind]])
        self.secrets += 1
        setting = self.address_setting(provider)
        if not setting or self.sometimes(0.3):
            setting = {f"server.{name}": self.url(provider)}
        value = provider.credential_options({name: f"sk-{self.secrets}-{name}"})
        yield self.update(provider, *value, *options("config", setting))

    def removal(self, provider):
        names = self.random.sample(list(provider.keys), min(len(provider.keys), 1))
        for name in names:
            del provider.keys[name]
        return [f"--remove-credential={name}" for name in names]

    def remove_key(self, provider):
        yield self.update(provider, *self.removal(provider))

    def exchange_key(self, provider):
        """Removes one key and adds another, in either order or in one command."""
        remove = self.removal(provider)
        add = provider.credential_options(self.new_key(provider))
        for flags in self.random.choice([[add, remove], [add, remove], [remove, add], [add + remove]]):
            yield self.update(provider, *flags)

    def change_setting(self, provider):
        removable = sorted(provider.config.keys() - {"client_id"})
        if removable and self.sometimes(0.3):
            name = self.random.choice(removable)
            del provider.config[name]
            yield self.update(provider, f"--remove-config={name}")
            return

        setting = self.address_setting(provider)
        if not setting or self.sometimes(0.3):
            setting = {"allow_vendor_hosts": self.random.choice(["true", "false"])}
        provider.config |= setting
        yield self.update(provider, *options("config", setting))

    def apply_file(self, provider):
        """Declares a provider with its routes, after any of the usual edits."""
        if self.sometimes(0.3):
            self.removal(provider)
        if self.sometimes(0.5):
            self.new_key(provider)
        if provider.keys and self.sometimes(0.4):
            self.new_key(provider, self.random.choice(list(provider.keys)))
        if self.sometimes(0.4):
            self.new_route(provider)

        keys = {name: {"env": name} for name in provider.keys}
        file = {"routes": [route for route in self.routes.values() if route["provider"] == provider.name]}
        if provider.kind != "generic-oauth2":
            declared = {"name": provider.name, "type": provider.kind, "config": provider.config, "credentials": keys}
            file["providers"] = [declared | {"extra_credentials": list(filter(provider.is_extra, keys))}]
        if provider.kind == "vendor" and self.sometimes(0.5):
            file["profiles"] = [json.loads(self.hosts.profile(self.random.choice(list(self.hosts))))]

        commands = [Command((verb, "-f", "-"), json.dumps(file), tuple(provider.keys.items())) for verb in ("diff", "apply")]
        self.files.append(commands)
        yield from commands

    def apply_earlier_file(self, provider):
        yield from self.random.choice(self.files) if self.files else self.apply_file(provider)
