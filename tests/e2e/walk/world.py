"""What the operator of a walk believes, and the rules that compare this with the cluster and the issuer."""

from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field

from deployment import SIZE
from issuer import MARKER, Grant, new_secret
from reports import check_report
from routes import Routing, set_up_routes
from rules import check, eventually

APPLIED, REJECTED, WRONG_USAGE, PENDING = 0, 1, 2, 3

# These providers exist throughout: one with client credentials, and one with the key of a model gateway.
PERMANENT = {"machine", "llm"}


@dataclass
class Holder:
    """A provider or a user's connection. Keyless providers have no grant."""

    grant: Grant | None
    replaced: list = field(default_factory=list)

    def replace(self, grant):
        self.replaced.append(self.grant)
        self.grant = grant


class World:
    def __init__(self, cluster, issuer, hosts, trace):
        self.cluster = cluster
        self.issuer = issuer
        self.hosts = hosts
        self.trace = trace
        self.random = None
        self.providers = {}
        self.deleted = {}
        self.users = {}
        self.machine_tokens = {}
        self.routing = Routing()
        self.imports = []
        self.to_revoke = []
        self.is_restored = False

    def set_up(self):
        url = self.issuer.url
        self.issuer.client_secrets.update(app=[new_secret()], machine=[new_secret()])

        self.cluster.create()
        self.cluster.require("cluster settings set backoff_base=200ms backoff_cap=1s")
        self.cluster.require("cluster identity set --issuer=https://id.example --allow-workspace=default")
        self.cluster.require(
            f"connector create app --type=generic-oauth2 --credential-key=TOKEN --return-to=https://app.example/done "
            f"--authorization-endpoint={url}/login --token-url={url}/token --revoke-url={url}/revoke "
            f"--config=client_id=app --credential=client_secret={self.issuer.client_secrets['app'][0]}"
        )
        self.cluster.require(
            f"provider create machine --type=generic-oauth2 --credential-key=TOKEN --token-url={url}/token "
            f"--revoke-url={url}/revoke --config=client_id=machine "
            f"--credential=client_secret={self.issuer.client_secrets['machine'][0]}"
        )
        set_up_routes(self)

    @property
    def is_healthy(self):
        return not (self.issuer.is_down or self.is_restored)

    def run(self, *lines, expect=(APPLIED,), stdin="", variables=None):
        """Runs commands at the same time, each through another replica."""
        first = self.random.randrange(SIZE)
        with ThreadPoolExecutor() as pool:
            running = [
                pool.submit(self.cluster.run, line, (first + n) % SIZE, stdin, variables)
                for n, line in enumerate(lines)
            ]
        results = [future.result() for future in running]

        for line, result in zip(lines, results, strict=True):
            output = result.stdout + result.stderr
            self.trace(f"    {line} -> {result.returncode}")
            check("no secret is shown", MARKER not in output, line)
            check("the exit status is truthful", result.returncode in expect, f"{line}: {result.returncode}: {output}")
            check_report(self, line, result)
        return results

    def run_without_effect(self, line, **options):
        before = self.snapshot()
        self.run(line, **options)
        check("nothing changes", self.snapshot() == before, line)

    def connected_users(self):
        return {entry["user"] for entry in self.cluster.api("GET", "connectors/app/connections")["connections"]}

    def snapshot(self):
        return self.cluster.require("export"), self.connected_users()

    def is_in_use(self, grant):
        held = [holder.grant for holder in [*self.providers.values(), *self.users.values()] if holder.grant]
        return any((other.client, other.account) == (grant.client, grant.account) for other in held)

    def release(self, holder, revokes):
        """Records what becomes of the grants of a deleted holder."""
        if revokes:
            self.to_revoke += [holder.grant, *holder.replaced[-8:]]
        elif holder.grant and not self.is_in_use(holder.grant):
            # The last holder wants the account to stay authorized, which overrules those who left earlier.
            self.to_revoke = [grant for grant in self.to_revoke if grant.account != holder.grant.account]

    def recover(self):
        """Ends an outage or a restore, and waits for all pending work."""
        self.issuer.is_down = False
        if self.is_restored:
            self.is_restored = False
            self.run("connector update app --resume")
            self.run(*[f"provider rotate {name}" for name in self.providers])
        eventually("pending work completes", self.pending_work)

        # Every holder has been given the newest secret of its client, so the issuer can retire the others.
        for secrets in self.issuer.client_secrets.values():
            del secrets[:-1]

        valid = [grant for grant in self.to_revoke if not (grant.is_revoked or self.is_in_use(grant))]
        check("the last holder revokes", not valid, valid)

    def pending_work(self):
        connector = self.cluster.api("GET", "connectors/app?consistent=true")["connector"]
        refreshes = self.cluster.api("GET", "refreshes")["refreshes"]
        revocations = self.cluster.api("GET", "revocations")["revocations"]

        work = [entry for entry in revocations if entry.get("due_at_ms")]
        work += [entry for entry in refreshes if entry["change_pending"] or entry["wanted"] != "REASON_DUE"]
        if connector["change_pending"] and self.users:
            work.append(connector)
        return work

    def check_safety(self):
        check("no spent token is sent", not self.issuer.reused, self.issuer.reused)
        for name, holder in {**self.providers, **self.users}.items():
            check("no live grant is revoked", not (holder.grant and holder.grant.is_revoked), f"{name}: {holder}")

        providers = {provider["name"] for provider in self.cluster.api("GET", "providers")["providers"]}
        stored = providers | self.connected_users()
        check("only named objects change", stored == {*PERMANENT, *self.providers, *self.users}, stored)

    def check_tokens(self):
        """Everybody mints, and reads a token of their own grant."""
        self.run(
            *[f"provider rotate {name} --wait" for name in self.providers],
            *[f"connector rotate app --user={user}" for user in self.users],
        )

        paths = {**self.providers, **{f"app?user={user}": holder for user, holder in self.users.items()}}
        for path, holder in paths.items():
            token = self.cluster.api("GET", f"token/{path}", index=self.random.randrange(SIZE)).get("value")
            check("readers get their own token", token and self.issuer.grant_of.get(token) is holder.grant, path)

    def check_logs(self):
        leaks = [line for replica in self.cluster.replicas for line in replica.log if MARKER in line]
        check("no secret is shown", not leaks, leaks)
