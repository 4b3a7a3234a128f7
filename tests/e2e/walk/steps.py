"""The steps of a walk. Each does nothing unless it fits the current state, so any subset of a walk is a walk."""

import json

from deployment import SIZE
from issuer import new_secret
from reports import exists
from routes import decide_on_vendor, delete_routes, set_route, without_added_server
from rules import check
from world import APPLIED, PENDING, REJECTED, WRONG_USAGE, Holder

USERS = ["u1", "u2", "u3", "u4"]

# There are fewer accounts than users, so some users always share one.
ACCOUNTS = ["sales", "support", "finance"]


def new_name(world):
    return f"p{world.random.randrange(10**9)}"


def some(world, names, most=1):
    names = sorted(names)
    return world.random.sample(names, min(len(names), world.random.randint(1, most)))


def with_grant(world):
    return [name for name, holder in world.providers.items() if holder.grant]


def declaration(world, name, grant):
    """Writes the file of a provider, and returns the command that applies it."""
    secrets = {"client_secret": world.issuer.client_secrets[grant.client][-1], "refresh_token": grant.first_token}
    for key, secret in secrets.items():
        (world.cluster.directory / f"{name}.{key}").write_text(secret)

    url = world.issuer.url
    provider = {
        "name": name,
        "type": "generic-oauth2",
        "config": {"client_id": grant.client},
        "credentials": {key: {"file": f"{name}.{key}"} for key in secrets},
        "refresh": {"credential_key": "TOKEN", "token_url": f"{url}/token", "revoke_url": f"{url}/revoke"},
    }
    (world.cluster.directory / f"{name}.yaml").write_text(json.dumps({"set": "walk", "providers": [provider]}))
    return f"apply --wait -f {name}.yaml"


def create_providers(world):
    """Up to three operators register the same refresh token at once."""
    if not world.is_healthy:
        return

    names = [new_name(world) for _ in range(world.random.randint(1, SIZE))]
    world.issuer.client_secrets[names[0]] = [new_secret()]
    grant = world.issuer.authorize(names[0], "operator-" + names[0])
    results = world.run(*[declaration(world, name, grant) for name in names], expect=(APPLIED, REJECTED, WRONG_USAGE))

    winners = [name for name, result in zip(names, results, strict=True) if result.returncode == APPLIED]
    check("a token has one holder", len(winners) == 1, results)
    world.providers[winners[0]] = Holder(grant)


def create_keyless_provider(world):
    name = new_name(world)
    world.issuer.trusted_subjects[f"/{name}"] = f"workspace:default:provider:{name}"
    world.run(
        f"provider create {name} --type=generic-oauth2 --identity=cluster --credential-key=TOKEN --no-wait "
        f"--config=client_id={name} --token-url={world.issuer.url}/{name}"
    )
    world.providers[name] = Holder(None)


def rotate_identity_key(world):
    world.run("cluster identity rotate --revoke")


def rename_provider(world):
    for name in some(world, world.providers):
        renamed = new_name(world)
        world.run(f"provider rename {name} {renamed}")
        world.providers[renamed] = world.providers.pop(name)


def repeat_declaration(world):
    """A pipeline runs on all replicas at once, with the refresh token that was spent long ago."""
    for name in some(world, with_grant(world)) if world.is_healthy else []:
        world.run(*[declaration(world, name, world.providers[name].grant)] * SIZE)


def label_concurrently(world):
    for name in some(world, world.providers):
        world.run(*[f"provider update {name} --label=team={world.random.choice(ACCOUNTS)}" for _ in range(SIZE)])


def replace_grant(world):
    for name in some(world, with_grant(world)) if world.is_healthy else []:
        holder = world.providers[name]
        grant = world.issuer.authorize(holder.grant.client, holder.grant.account)
        world.run(f"provider update {name} --credential=refresh_token={grant.first_token}")
        holder.replace(grant)


def change_provider_secret(world):
    for name in some(world, with_grant(world)):
        secrets = world.issuer.client_secrets[world.providers[name].grant.client]
        secrets.append(new_secret())
        expected = APPLIED if world.is_healthy else PENDING
        world.run(f"provider update {name} --credential=client_secret={secrets[-1]}", expect=(expected,))


def mistype_provider_secret(world):
    for name in some(world, with_grant(world)):
        key = world.random.choice(["client_secret", "refresh_token"])
        expected = PENDING if key == "client_secret" and not world.is_healthy else REJECTED
        world.run_without_effect(f"provider update {name} --credential={key}={new_secret()}", expect=(expected,))

        # The mistake has replaced any pending change, so the stored secret has to stay valid.
        del world.issuer.client_secrets[world.providers[name].grant.client][1:]


def delete_provider(world):
    for name in some(world, world.providers):
        holder = world.deleted[name] = world.providers.pop(name)
        revokes = bool(holder.grant) and world.random.random() < 0.7
        if revokes:
            world.run(f"provider delete {name} --revoke")
        else:
            check(
                "a script is not asked", world.cluster.run_at_terminal(f"provider delete {name}").returncode == 0, name
            )
        world.release(holder, revokes)


def delete_providers_in_part(world):
    """A script deletes two providers, the second of which cannot be revoked, and then tries again."""
    for name in some(world, with_grant(world)) if world.is_healthy else []:
        holder = world.deleted[name] = world.providers.pop(name)
        for _ in range(2):
            [result] = world.run(f"provider delete {name} llm --revoke --wait", expect=(REJECTED,))
            check("each object is reported", f"grant of {name}/TOKEN was revoked" in result.stdout, result)
        world.release(holder, revokes=True)


def delete_through_context(world):
    """The context has the first replica and the workspace `team`. The shell may export another replica and workspace."""
    replicas = [f"http://{replica.api}" for replica in world.cluster.replicas]
    workspaces = ["team", "exported"]
    name = new_name(world)
    world.cluster.require(f"context set team --gateway={replicas[0]} --admin-token-file=admin-token --workspace=team")
    for workspace in workspaces:
        world.cluster.require(f"sandbox create {name} --workspace={workspace}")

    variables = {
        "EVERMINT_GATEWAY": world.random.choice(replicas),
        "EVERMINT_WORKSPACE": world.random.choice(workspaces),
    }
    meant = variables["EVERMINT_WORKSPACE"]
    has_conflict = meant != "team" and variables["EVERMINT_GATEWAY"] != replicas[0]
    expected = WRONG_USAGE if has_conflict else APPLIED
    world.run(f"--context=team sandbox delete {name}", expect=(expected,), variables=variables)

    deleted = [workspace for workspace in workspaces if not exists(world, "sandbox", name, workspace)]
    check("only named objects change", deleted == ([] if has_conflict else [meant]), f"{variables}: {deleted}")


def change_machine_secret(world):
    """A client secret has leaked with its token. The operator replaces the secret, and revokes the token if possible."""
    leaked = world.cluster.api("GET", "token/machine")
    world.machine_tokens[leaked["generation"]] = leaked["value"]

    secret = new_secret()
    world.issuer.client_secrets["machine"] = [secret]
    expected = PENDING if world.issuer.is_down else APPLIED
    world.run(f"provider update machine --credential=client_secret={secret}", expect=(expected,))

    if not world.issuer.is_down:
        world.run("provider rotate machine --revoke=0s --wait")
        check("a leaked token is revoked", leaked["value"] in world.issuer.revoked_tokens, leaked["generation"])


def confirmation(world, user, code):
    """Takes a user through the hosted pages, and returns the command that confirms the login."""
    link = world.cluster.api("POST", "connectors/app/links", {"user": user, "show_page": True})["url"]
    return f"connector confirm app --user={user} {world.cluster.browse(link, code)}"


def connect_user(world):
    if world.issuer.is_down:
        return

    user = world.random.choice(USERS)
    grant = world.issuer.authorize("app", world.random.choice(ACCOUNTS))
    world.run(confirmation(world, user, grant.first_token))
    if user in world.users:
        world.users[user].replace(grant)
    else:
        world.users[user] = Holder(grant)


def fail_login(world):
    if not world.issuer.is_down:
        world.run_without_effect(confirmation(world, world.random.choice(USERS), new_secret()), expect=(REJECTED,))


def import_users(world):
    for user in some(world, set(USERS) - set(world.users), most=2):
        grant = world.issuer.authorize("app", world.random.choice(ACCOUNTS))
        line = json.dumps({"user": user, "refresh_token": grant.first_token, "account": grant.account})
        world.run("connector import app -", stdin=line)
        world.users[user] = Holder(grant)
        world.imports.append(line)


def repeat_import(world):
    if world.imports:
        world.run_without_effect("connector import app -", stdin=world.random.choice(world.imports))


def disconnect_users(world):
    """Users of one account may leave at the same moment. One of them is still the last."""
    users = some(world, world.users, most=SIZE)
    revokes = world.random.random() < 0.8
    world.run(*[f"connector disconnect app --user={user} {'' if revokes else '--no-revoke'}" for user in users])
    for user in users:
        world.release(world.users.pop(user), revokes)


def change_app_secret(world):
    """The issuer replaces the secret without an overlap, as after a leak."""
    secret = new_secret()
    world.issuer.client_secrets["app"] = [secret]
    world.run(*[f"connector update app --credential=client_secret={secret}"] * world.random.randint(1, 2))


def mistype_app_secret(world):
    if not world.users:
        return

    line = f"connector update app --credential=client_secret={new_secret()} --output=json"
    [result] = world.run(line, expect=(REJECTED,) if world.is_healthy else (APPLIED, REJECTED))
    check("the output is truthful", result.returncode == REJECTED or json.loads(result.stdout)["pending"], result)


def withdraw_secrets(world):
    """During an outage, an operator supplies a new secret and then goes back to the stored one."""
    world.recover()
    world.issuer.is_down = True

    if world.users:
        for secret in new_secret(), world.issuer.client_secrets["app"][-1]:
            world.run(f"connector update app --credential=client_secret={secret}")
        connector = world.cluster.api("GET", "connectors/app?consistent=true")["connector"]
        check("the last request wins", not connector["change_pending"], connector)

    for name in some(world, with_grant(world)):
        world.run(f"provider update {name} --credential=client_secret={new_secret()}", expect=(PENDING,))
        world.run(declaration(world, name, world.providers[name].grant).replace("--wait", ""))
        refreshes = world.cluster.api("GET", "refreshes")["refreshes"]
        check("the last request wins", not any(entry["change_pending"] for entry in refreshes), name)


def apply_export(world):
    exported = without_added_server(world, world.run("export")[0].stdout)
    world.run("diff -f -", stdin=exported)
    world.run_without_effect("apply -f -", stdin=exported)


def begin_outage(world):
    world.issuer.is_down = True


def restart_replica(world):
    world.cluster.restart(world.random.randrange(SIZE))


def restore_backup(world):
    # A mint between the backup and the restore would lose its grant, as the manual warns.
    recover_and_mint(world)
    before = world.snapshot()
    warnings = world.cluster.restore()
    world.is_restored = True
    check("nothing changes", world.snapshot() == before, "the restore")
    if any(not holder.grant for holder in world.providers.values()):
        check("the output is truthful", "can mint as the original cluster" in warnings, warnings)


def recover_and_mint(world):
    world.recover()
    world.check_tokens()


WEIGHTS = {
    create_providers: 6,
    create_keyless_provider: 2,
    rotate_identity_key: 1,
    rename_provider: 3,
    repeat_declaration: 3,
    label_concurrently: 2,
    replace_grant: 3,
    change_provider_secret: 4,
    mistype_provider_secret: 4,
    delete_provider: 3,
    delete_providers_in_part: 2,
    delete_through_context: 3,
    change_machine_secret: 4,
    set_route: 7,
    delete_routes: 2,
    decide_on_vendor: 2,
    connect_user: 10,
    fail_login: 3,
    import_users: 5,
    repeat_import: 4,
    disconnect_users: 6,
    change_app_secret: 4,
    mistype_app_secret: 4,
    withdraw_secrets: 2,
    apply_export: 2,
    begin_outage: 4,
    restart_replica: 1,
    restore_backup: 2,
    recover_and_mint: 12,
}
