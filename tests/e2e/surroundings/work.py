"""What users do with a deployment. Each function fails with an assertion unless its result arrives."""

import functools
import secrets
import time

from deployment import AGENT


def arrives(is_there, seconds=20):
    deadline = time.monotonic() + seconds
    while not is_there():
        assert time.monotonic() < deadline, "it did not arrive"
        time.sleep(0.2)


def unique_name():
    return f"n{secrets.token_hex(6)}"


def mint(site, provider):
    site.evermint(f"provider rotate {provider} --wait=20s")


def read(site):
    for gateway in site.gateways:
        response = site.http.get(f"{gateway}/v1/token/direct", auth=site.client)
        assert response.text.strip() == site.issuer.newest("direct"), f"{response.url}: {response.text}"


def call(site, route="direct"):
    name = unique_name()
    response = site.http.get(f"{AGENT}/route/{route}/v1/batches/{name}")
    assert response.status_code == 200, response.text
    return name


def write(site):
    name = unique_name()
    site.evermint(f"sandbox create {name}")
    return name


def log_in(site, key_id="first", timeout=3):
    token = site.openid.sign(key_id, sub="operator", roles=["admins"])
    for gateway in site.gateways:
        response = site.http.get(f"{gateway}/v1/providers", headers={"authorization": f"Bearer {token}"}, timeout=timeout)
        assert response.status_code == 200, response.text


def log_in_with_a_new_key(site):
    # A replica fetches the keys at most every ten seconds.
    time.sleep(10)
    site.openid.key_ids.append(unique_name())
    log_in(site, site.openid.key_ids[-1], timeout=25)


def log_a_line(site):
    before = site.collector.text().count("minted")
    mint(site, "direct")
    arrives(lambda: site.collector.text().count("minted") > before)


def deliver_a_webhook(site):
    name = unique_name()
    site.add_grant(name)
    arrives(lambda: site.receiver.has_received(name))


def export_a_trace(site):
    site.traces.bodies.clear()
    mint(site, "direct")
    arrives(lambda: site.traces.has_received("commit"))


def export_an_audit_record(site):
    name = write(site)
    arrives(lambda: name in (site.mounts["audit"].store / "records").read_text())


def record_a_call(site):
    name = call(site)
    arrives(lambda: name in (site.mounts["calls"].store / "records").read_text())


def export_a_call(site):
    name = call(site)
    arrives(lambda: site.call_collector.has_received(name))


ALL = {
    **{f"{name} mint": functools.partial(mint, provider=name) for name in ["direct", "named", "proxied", "asserted", "printed"]},
    **{f"{name} call": functools.partial(call, route=name) for name in ["direct", "named", "proxied"]},
    "read": read,
    "write": write,
    "login": log_in,
    "log": log_a_line,
    "webhook": deliver_a_webhook,
    "trace": export_a_trace,
    "audit record": export_an_audit_record,
    "call record": record_a_call,
    "call export": export_a_call,
}
# Too slow to repeat during every fault.
ON_REQUEST = {"login with a new key": log_in_with_a_new_key}
