"""Three replicas and an agent that use every kind of outside dependency."""

import json
import re
import shutil
import ssl
import subprocess

import httpx
import replicas
from outages import LogCollector, RemoteDirectory
from replicas import wait_for
from services import Issuer, OpenIdProvider, Service

AGENT = "http://127.0.0.1:7480"
AGENT_PROBES = "http://127.0.0.1:7481"
# The ways to the issuer and to the API.
HOSTS = {"direct": "127.0.0.1", "named": "named.test", "proxied": "proxied.test"}
DIRECTORIES = ["audit", "backups", "calls", "certificates", "commands", "secrets", "temporary"]
COMMAND = """#!/bin/sh
while [ -e {directory}/command-hangs ]; do sleep 1; done
[ ! -e {directory}/command-fails ] || exit 1
echo '{{"token": "printed-'$$'", "expires_in": 3600}}'
"""


class Deployment(replicas.Cluster):
    def __init__(self, program, directory, dns):
        self.directory, self.dns, self.collector, self.agents = directory, dns, LogCollector(directory), []
        self.mounts = {name: RemoteDirectory(directory / name) for name in DIRECTORIES}
        wait_for("the mounts", lambda: all(mount.path.is_mount() for mount in self.mounts.values()))
        self.tls = self._write_files()
        self.http = httpx.Client(trust_env=False, timeout=25, limits=httpx.Limits(max_keepalive_connections=0))

        self.issuer, self.api, self.openid = Issuer(self.tls), Service(self.tls), OpenIdProvider()
        self.proxy, self.receiver, self.traces, self.call_collector = (Service() for _ in range(4))
        endpoints = ",".join(f"{url}/" for url in [self.receiver.url(), *map(self.issuer.url, HOSTS.values())])
        options = f"""--issuers-allow-endpoints {endpoints} --issuers-ca-files certificates/ca.pem
            --issuers-proxies proxied.test={self.proxy.url()} --issuers-token-file-dirs {directory}/secrets
            --trace-endpoint {self.traces.url()}/v1/traces --config settings.toml
            --oidc-issuer {self.openid.url()} --oidc-audience evermint --oidc-roles admins=admin
            --console-tls-cert certificates/server.pem --console-tls-key certificates/server.key
            --audit-export {directory}/audit/records --backup-directory backups --backup-every 1m"""
        super().__init__(program, directory, options)
        self.leader()

        self._create_objects()
        self.agent = self.start_agent()
        wait_for("the agent", lambda: self.is_ready(AGENT_PROBES))

    def _write_files(self):
        certificates = self.mounts["certificates"].store
        new = "openssl req -x509 -newkey ec -pkeyopt group:P-256 -noenc -days 90"
        names = "subjectAltName=IP:127.0.0.1,DNS:named.test,DNS:proxied.test"
        for line in [
            f"{new} -subj /CN=authority -keyout ca.key -out ca.pem",
            f"{new} -subj /CN=services -keyout server.key -out server.pem -CA ca.pem -CAkey ca.key"
            + f" -addext basicConstraints=CA:false -addext {names}",
        ]:
            subprocess.run(line.split(), cwd=certificates, check=True, capture_output=True)

        commands = self.mounts["commands"].path
        (commands / "print-token").write_text(COMMAND.format(directory=self.directory))
        (commands / "print-token").chmod(0o700)
        (commands / "printer.json").write_text(json.dumps({"command": [f"{commands}/print-token"]}))
        (self.directory / "settings.toml").write_text(f'[exec]\ncommands_dir = "{commands}"\n')
        (self.directory / "secrets/assertion").write_text("a.signed.assertion")
        (self.directory / "panics").mkdir()

        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        tls.load_cert_chain(certificates / "server.pem", certificates / "server.key")
        tls.set_alpn_protocols(["http/1.1"])
        return tls

    def _create_objects(self):
        # The replicas follow the admin token through a link to the mount. Commands use a local copy.
        token = self.directory / "admin-token"
        self.login["EVERMINT_ADMIN_TOKEN_FILE"] = str(shutil.copy(token, self.directory / "operator-token"))
        shutil.move(token, self.directory / "secrets")
        token.symlink_to("secrets/admin-token")

        self.evermint("sandbox create box")
        for name, host in HOSTS.items():
            self.add_grant(name, host)
            self.add_route(name, self.api.url(host))
        self.add_grant("asserted")
        self.evermint(
            f"provider refresh configure asserted --credential-key TOKEN --strategy oauth2-refresh-token --wait"
            f" --token-url {self.issuer.url()}/token --material client_id=asserted"
            f" --material client_assertion_file={self.directory}/secrets/assertion"
        )
        self.evermint("provider create printed --type openai --credential OPENAI_API_KEY=first")
        self.evermint("provider refresh configure printed --credential-key OPENAI_API_KEY --strategy exec --material command=printer")
        self.evermint(f"webhook create app --url {self.receiver.url()}/events")
        client = json.loads(self.evermint("client create app --provider direct -o json"))
        self.client = (client["client_id"], client["client_secret"])

    def evermint(self, line):
        return self.run(*line.split())

    def add_grant(self, name, host="127.0.0.1"):
        self.evermint(
            f"provider create {name} --type generic-oauth2 --credential-key TOKEN --token-url {self.issuer.url(host)}/token"
            f" --config client_id={name} --credential refresh_token={name}-0"
        )

    def add_route(self, name, url):
        key = f"{name.upper()}_KEY"
        self.evermint(f"provider create {name}-api --type openai --add-credential {key}=made-up-key --config base_url={url}/v1")
        self.evermint(f"inference set {name} --provider {name}-api --model {name} --credential-key {key}")
        self.evermint(f"sandbox attach box {name}-api")

    def variables(self):
        return {"TMPDIR": f"{self.directory}/temporary", "EVERMINT_PLANTED_PANICS": f"{self.directory}/panics"}

    def launch(self, n, **variables):
        self.replicas[n].stderr, self.replicas[n].variables = self.collector.writer, self.variables() | variables
        super().launch(n, f"--console-listen=127.0.0.1:{7500 + n}", f"--peer-advertise=replica-{n}.test:{7200 + n}")

    def start_agent(self, options="--sandbox box", host="127.0.0.1"):
        gateways = ",".join(self.gateways).replace("127.0.0.1", host)
        line = f"""--gateway {gateways} agent serve --metrics --upstream-ca certificates/ca.pem
            --proxies proxied.test={self.proxy.url()} --trace-endpoint {self.traces.url()}/v1/traces
            --call-log calls/records --call-log-endpoint {self.call_collector.url()}/v1/logs {options}"""
        variables = {"HOME": str(self.directory), **self.login, **self.variables()}
        # SIGXFSZ stays ignored, as in Python, so that a limit of the file size makes writes fail.
        command = [self.program, *line.split()]
        agent = subprocess.Popen(command, cwd=self.directory, env=variables, stderr=self.collector.writer, restore_signals=False)
        self.agents.append(agent)
        return agent

    def is_ready(self, url):
        try:
            return self.http.get(f"{url}/readyz").is_success
        except httpx.TransportError:
            return False

    def metric(self, url, name):
        return float(re.search(rf"(?m)^{name} (\S+)$", self.http.get(f"{url}/metrics").text)[1])

    def all_processes(self):
        return [*self.processes.values(), self.agent]

    def stop(self):
        for process in [*self.processes.values(), *self.agents]:
            process.kill()
            process.wait()
