"""A stand-in for kube-proxy and the cluster's DNS. It follows the EndpointSlices of the real controller."""

import contextlib
import random
import socket
import subprocess
import threading

from api_server import ApiError

# Like kube-proxy, it learns of a change only after a while. A stopping pod gets new connections until then.
SYNC_SECONDS = 1


class Services(threading.Thread):
    def __init__(self, api, names):
        """Keeps the file `hosts` in the directory `names` up to date."""
        super().__init__(daemon=True)
        self.api, self.names = api, names
        self.proxies, self.is_closed = {}, threading.Event()
        names.mkdir()
        (names / "nsswitch.conf").write_text("hosts: files\n")
        self.sync()
        self.start()

    def run(self):
        while not self.is_closed.wait(SYNC_SECONDS):
            with contextlib.suppress(ApiError):
                self.sync()

    def sync(self):
        slices = self.api.get("/apis/discovery.k8s.io/v1/endpointslices")["items"]
        hosts = [("127.0.0.1", "localhost")]
        for service in self.api.get("/api/v1/services")["items"]:
            domain = f"{service['metadata']['name']}.{service['metadata']['namespace']}.svc"
            address = service["spec"]["clusterIP"]
            endpoints = list(ready_endpoints(service, slices))
            if address == "None":
                hosts += [(e["addresses"][0], f"{e['hostname']}.{domain}") for e, _ in endpoints if "hostname" in e]
                continue

            hosts.append((address, domain))
            # The API server listens at the address of its own Service, which has no selector.
            if "selector" in service["spec"]:
                for port in service["spec"]["ports"]:
                    backends = [(endpoint["addresses"][0], ports[port["name"]]) for endpoint, ports in endpoints]
                    self.proxy((address, port["port"])).backends = backends

        new = self.names / "hosts.new"
        new.write_text("".join(f"{address} {name} {name}.cluster.local\n" for address, name in hosts))
        new.rename(self.names / "hosts")

    def proxy(self, address):
        if address not in self.proxies:
            self.proxies[address] = Proxy(address)
        return self.proxies[address]

    def close(self):
        self.is_closed.set()
        self.join()
        for proxy in self.proxies.values():
            proxy.close()


def ready_endpoints(service, slices):
    """Yields each ready endpoint of a Service, with its ports by name."""
    for one in slices:
        owner = (one["metadata"]["namespace"], one["metadata"]["labels"]["kubernetes.io/service-name"])
        if owner != (service["metadata"]["namespace"], service["metadata"]["name"]):
            continue
        ports = {port["name"]: port["port"] for port in one["ports"] or []}
        for endpoint in one["endpoints"] or []:
            if endpoint["conditions"]["ready"]:
                yield endpoint, ports


class Proxy(threading.Thread):
    """Forwards each connection to a random backend. Like kube-proxy, it does not try a second one."""

    def __init__(self, address):
        super().__init__(daemon=True)
        subprocess.run(["ip", "address", "replace", f"{address[0]}/32", "dev", "lo"], check=True)
        self.listener, self.backends = socket.create_server(address), []
        self.start()

    def run(self):
        with contextlib.suppress(OSError):
            while True:
                client, _ = self.listener.accept()
                threading.Thread(target=self.forward, args=[client], daemon=True).start()

    def forward(self, client):
        with client, contextlib.suppress(OSError, IndexError):
            backend = socket.create_connection(random.choice(self.backends), timeout=5)
            with backend:
                backend.settimeout(None)
                responses = threading.Thread(target=copy, args=[backend, client], daemon=True)
                responses.start()
                copy(client, backend)
                responses.join()

    def close(self):
        self.listener.shutdown(socket.SHUT_RDWR)
        self.listener.close()


def copy(source, destination):
    with contextlib.suppress(OSError):
        while data := source.recv(65536):
            destination.sendall(data)
    with contextlib.suppress(OSError):
        destination.shutdown(socket.SHUT_WR)
