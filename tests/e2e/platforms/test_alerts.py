"""Outages under a real Prometheus with the shipped rules, whose minutes last three seconds here."""

import json
import re
import socket
import time

from operated import PORTS, Issuer, Replicas, fetch
from support import ROOT, wait_for

RULES = (ROOT / "deploy/prometheus/alerts.yaml").read_text()


class Prometheus:
    def __init__(self, replicas):
        self.port, directory = next(PORTS), replicas.shell.directory
        rules = re.sub(r"(for: |\[)(\d+)m", lambda m: f"{m[1]}{int(m[2]) * 3}s", RULES)
        (directory / "alerts.yaml").write_text(rules)
        targets = [f"127.0.0.1:{port}" for port in replicas.admin]
        config = {
            "global": {"scrape_interval": "1s", "evaluation_interval": "1s"},
            "scrape_configs": [{"job_name": "tokens", "static_configs": [{"targets": targets}]}],
            "rule_files": ["alerts.yaml"],
        }
        (directory / "prometheus.yml").write_text(json.dumps(config))
        replicas.shell.start("prometheus", f"exec prometheus --web.listen-address=127.0.0.1:{self.port}")
        wait_for("a scrape", lambda: "instance" in fetch(self.port, "/api/v1/query?query=evermint_ready")[1])
        wait_for("no alert", lambda: not self.firing())

    def firing(self):
        alerts = json.loads(fetch(self.port, "/api/v1/alerts")[1])["data"]["alerts"]
        return {a["labels"].get("check", a["labels"]["alertname"]) for a in alerts if a["state"] == "firing"}

    def expect(self, *names, meanwhile=lambda: None):
        wait_for(names, lambda: (meanwhile(), set(names) <= self.firing())[1])


def task(replicas, provider):
    name = f"t{time.time_ns()}"
    assert fetch(replicas.api[0], "/v1/sandboxes", {"name": name, "ttl_ms": 60000})[0] == 200
    attach = {"attachment": {"provider": provider, "narrow": {"scope": name, "by": "grant"}}}
    assert fetch(replicas.api[0], f"/v1/sandboxes/{name}:setAttachment", attach)[0] == 200


def test_a_busy_cluster_fires_nothing_and_a_dead_one_does(shell):
    replicas = Replicas(shell, 3)
    name, prometheus = replicas.grant("crm", Issuer()), Prometheus(replicas)
    shell.run("evermint cluster settings set audit_retention=100; evermint keys rotate --wait")
    for _ in range(120):
        task(replicas, name)
        assert all(fetch(port, f"/v1/token/{name}")[0] == 200 for port in replicas.api)
        assert not prometheus.firing()
        time.sleep(0.3)
    assert "add-data-key" in shell.run("evermint audit --limit 1000")
    runbooks = (ROOT / "docs/guides/alerts.md").read_text()
    checks = [check["name"] for check in replicas.get("cluster?checks=true")["checks"]]
    assert [name for name in checks + re.findall(r"alert: (\w+)", RULES) if f"`{name}`" not in runbooks] == []
    replicas.stop(2)
    prometheus.expect("EvermintReplicaDown")
    replicas.stop(1)
    replicas.stop(0)
    prometheus.expect("EvermintDown")


def test_failing_calls_and_background_work_fire_alerts_and_doctor_names_them(shell):
    replicas = Replicas(shell, 1, "--limit-connections 64 --backup-directory missing --audit-export missing/audit")
    issuer = Issuer(lifetime=10)
    name, prometheus = replicas.grant("crm", issuer), Prometheus(replicas)
    issuer.answers.clear()

    def load():
        task(replicas, name)
        fetch(replicas.api[0], f"/v1/token/{name}")

    prometheus.expect("EvermintApiFailing", "EvermintTasksWithoutTokens", "backups", "audit-export", meanwhile=load)
    for connection in [socket.create_connection(("127.0.0.1", replicas.api[0])) for _ in range(100)]:
        time.sleep(0.03)
        connection.close()
    prometheus.expect("EvermintConnectionsDropped")
    said = shell.call("evermint doctor --problems").stdout
    assert all(f"{check}:" in said for check in ("api", "narrowings", "backups", "audit-export", "connections")), said


def test_an_expired_certificate_fires_an_alert_until_it_is_replaced(shell):
    replicas = Replicas(shell, 1)
    prometheus = Prometheus(replicas)
    shell.certificate("api", "ca", "IP:127.0.0.1")
    shell.run("cp api.crt good.crt; openssl x509 -in good.crt -key api.key -days 0 -out api.crt")
    replicas.stop(0)
    replicas.options[0] = "--api-tls-cert api.crt --api-tls-key api.key"
    replicas.start(0)
    prometheus.expect("certificates")
    assert fetch(replicas.admin[0], "/readyz") == (503, "the certificate of the API has expired\n")
    shell.run("cp good.crt api.crt")
    wait_for("no alert", lambda: not prometheus.firing())
