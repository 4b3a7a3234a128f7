"""The configurations of docs/guides/load-balancers.md. Only `a` runs, so they also have to skip two replicas."""

import json
import socket
import ssl

import pytest
from support import blocks, wait_for

PAGE = "load-balancers.md"


@pytest.mark.parametrize("balancer", ["haproxy", "nginx"])
def test_clients_keep_their_addresses_behind_a_balancer(shell, balancer):
    # Connections on loopback come from 127.0.0.1, unless they choose another address.
    settings = blocks(PAGE, "toml")[balancer == "nginx"].replace("10.0.0.9", "127.0.0.1")
    (shell.directory / "evermint.toml").write_text(settings.replace("0.0.0.0", "127.0.9.1"))
    config = blocks(PAGE, balancer)[0]
    for n, host in enumerate("abc", 1):
        config = config.replace(f" {host}:7443", f" 127.0.9.{n}:7443")
    config = config.replace(" :443", " 127.0.9.9:443").replace(" 443 ", " 127.0.9.9:443 ")
    for name in ("api", "public"):
        shell.certificate(name, "ca", "DNS:evermint.example.com,IP:127.0.9.9")
    shell.run("evermint cluster init --kek-out kek --admin-token-out admin-token")
    shell.start(
        "a",
        "exec evermint serve --config evermint.toml --kek-file kek --admin-token-file admin-token --limit-connections 800 "
        "--api-listen 127.0.9.1:7443 --peer-listen 127.0.9.1:7444 --api-tls-cert api.crt --api-tls-key api.key",
    )
    if balancer == "nginx":
        paths = "".join(f"{kind}_temp_path tmp;" for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
        config = f"user root; daemon off; pid pid; events {{}} http {{ access_log off; {paths} {config} }}"
    (shell.directory / "config").write_text(config)
    shell.start(balancer, 'exec nginx -p "$PWD" -c config -e stderr' if balancer == "nginx" else "exec haproxy -f config")
    evermint = "evermint --gateway https://127.0.9.9:443 --tls-ca ca.crt --admin-token-file admin-token"
    wait_for("gRPC through the balancer", lambda: shell.works(f"{evermint} health"))
    shell.run(f"{evermint} provider create key --type generic --credential KEY=the-token")
    app = json.loads(shell.run(f"{evermint} client create app --provider key --allow-network 127.0.7.1/32 -o json"))

    def curl(source, path, options=f"-u {app['client_id']}:{app['client_secret']}"):
        claim = "-H 'X-Forwarded-For: 127.0.7.1'"
        return shell.run(f"curl -sS --cacert ca.crt --interface {source} {claim} {options} https://127.0.9.9{path}")

    for path in ("/v1/token/key", "/v1/token/key --http1.1", "/oauth2/token -d grant_type=client_credentials"):
        assert "the-token" in curl("127.0.7.1", path)
        assert "the-token" not in curl("127.0.7.2", path)
    assert "https://127.0.9.9/oauth2/token" in curl("127.0.7.1", "/.well-known/oauth-authorization-server")
    curl("127.0.7.3", "/v1/sandboxes", """--oauth2-bearer "$(cat admin-token)" --json '{"name": "s"}'""")
    assert "127.0.7.3" in shell.run(f"{evermint} audit -o json")

    if balancer == "nginx":
        # Any other address gets an eighth of the connections.
        tls, held = ssl.create_default_context(cafile=shell.directory / "ca.crt"), []
        for _ in range(300):
            held.append(tls.wrap_socket(socket.create_connection(("127.0.9.1", 7443)), server_hostname="127.0.9.9"))
            held[-1].sendall(b"GET /.well-known/oauth-authorization-server HTTP/1.1\r\nhost: a\r\n\r\n")
            assert held[-1].recv(12) == b"HTTP/1.1 200"
