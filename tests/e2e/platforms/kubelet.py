"""A stand-in for the scheduler and the kubelet: it runs each Pod object of the API server, and reports its status."""

import itertools
import signal
import subprocess
import threading
import time
from pathlib import Path

from api_server import NODE, NODE_NAME, ApiError
from containers import Container
from volumes import Volumes

POLL_SECONDS = 0.2
REFRESH_VOLUMES_SECONDS = 3
# A step that is running would restart a killed container.
STEP_SECONDS_MAX = 2
# Each pod gets a new address, as in a real cluster.
ADDRESSES = (f"10.244.0.{n}" for n in itertools.count(10))


class Network:
    """The network namespace of a pod, on the bridge `pods`."""

    def __init__(self):
        self.address = next(ADDRESSES)
        self.holder = subprocess.Popen(["unshare", "--net", "sleep", "infinity"])
        pid = self.holder.pid
        while Path(f"/proc/{pid}/comm").read_text() != "sleep\n":
            time.sleep(0.01)

        self.enter = ["nsenter", f"--target={pid}", "--net"]
        outside = f"ip link add v{pid} type veth peer eth0 netns {pid}; ip link set v{pid} master pods up"
        inside = f"""ip link set lo up; ip link set eth0 up
            ip address add {self.address}/24 dev eth0; ip route add default via {NODE}"""
        subprocess.run(["sh", "-ec", outside], check=True)
        subprocess.run([*self.enter, "sh", "-ec", inside], check=True)

    def close(self):
        self.holder.kill()
        self.holder.wait()


class Pod(threading.Thread):
    def __init__(self, kubelet, pod):
        super().__init__(daemon=True)
        metadata = pod["metadata"]
        self.kubelet, self.api, self.spec = kubelet, kubelet.api, pod["spec"]
        self.name, self.uid = metadata["name"], metadata["uid"]
        self.path = f"/api/v1/namespaces/{metadata['namespace']}/pods/{self.name}"
        self.is_deleted = threading.Event()

        self.files = kubelet.directory / "pods" / self.uid
        self.files.mkdir(parents=True)
        self.volumes = Volumes(self.api, pod, self.files / "volumes", kubelet.directory / "claims")
        self.init_containers = [Container(self, spec) for spec in self.spec.get("initContainers", [])]
        self.containers = [Container(self, spec) for spec in self.spec["containers"]]
        self.network, self.reported, self.next_refresh = None, None, 0
        self.has_power = True

    def run(self):
        while not self.is_deleted.wait(POLL_SECONDS):
            try:
                if self.has_power:
                    self.step()
            except ApiError as error:
                # For example, a Secret is missing. A kubelet tries again too.
                (self.files / "problem").write_text(str(error))
        self.terminate()

    def step(self):
        if not self.network:
            self.volumes.mount()
            binding = {"metadata": {"name": self.name}, "target": {"name": NODE_NAME}}
            self.api.call("POST", f"{self.path}/binding", binding)
            self.network = Network()

        # Init containers run one after the other, each until it succeeds.
        unfinished = [container for container in self.init_containers if not container.has_succeeded()]
        for container in unfinished[:1] or self.containers:
            container.keep_running()
        self.report("Pending" if unfinished else "Running")

        if time.monotonic() >= self.next_refresh:
            self.next_refresh = time.monotonic() + REFRESH_VOLUMES_SECONDS
            self.volumes.refresh()

    def switch_off(self):
        """As when the node loses power: no connection is closed, and the pod's status stays as it is."""
        self.has_power = False
        subprocess.run([*self.network.enter, "ip", "link", "set", "eth0", "down"], check=True)
        time.sleep(STEP_SECONDS_MAX)
        for container in self.containers:
            container.send(signal.SIGKILL)

    def report(self, phase):
        is_ready = all(container.is_ready() for container in self.containers)
        if self.reported == (phase, is_ready):
            return
        ready = {"type": "Ready", "status": str(is_ready), "lastTransitionTime": time.strftime("%FT%TZ", time.gmtime())}
        address = self.network.address
        status = {"phase": phase, "podIP": address, "podIPs": [{"ip": address}], "conditions": [ready]}
        self.api.call("PATCH", f"{self.path}/status", {"metadata": {"uid": self.uid}, "status": status})
        self.reported = (phase, is_ready)

    def terminate(self):
        containers = self.init_containers + self.containers
        for container in containers:
            container.terminate()

        deadline = time.monotonic() + self.spec["terminationGracePeriodSeconds"]
        for container in containers:
            while container.is_running() and time.monotonic() < deadline:
                time.sleep(POLL_SECONDS)
            if container.is_running():
                self.kubelet.killed.append(f"{self.name}/{container.name}")
                container.send(signal.SIGKILL)
                container.process.wait()

        if self.network:
            self.network.close()
        try:
            self.api.call("DELETE", self.path, {"gracePeriodSeconds": 0, "preconditions": {"uid": self.uid}})
        except ApiError:
            # The API server deletes a pod that has no node without waiting.
            pass


class Kubelet(threading.Thread):
    def __init__(self, api, directory, names):
        """`names` is the directory with the file `hosts` for all containers."""
        super().__init__(daemon=True)
        self.api, self.directory, self.names = api, directory, names
        self.pods, self.is_closed = {}, threading.Event()
        # The containers that did not exit within their grace period.
        self.killed = []
        api.call("POST", "/api/v1/nodes", {"metadata": {"name": NODE_NAME}})
        self.start()

    def run(self):
        while not self.is_closed.wait(POLL_SECONDS):
            listed = self.api.get("/api/v1/pods")["items"]
            for pod in listed:
                if pod["metadata"]["uid"] not in self.pods:
                    self.pods[pod["metadata"]["uid"]] = new = Pod(self, pod)
                    new.start()

            wanted = {pod["metadata"]["uid"] for pod in listed if "deletionTimestamp" not in pod["metadata"]}
            for uid, pod in self.pods.items():
                if uid not in wanted:
                    pod.is_deleted.set()

    def close(self):
        self.is_closed.set()
        self.join()
        for pod in self.pods.values():
            pod.spec["terminationGracePeriodSeconds"] = 0
            pod.is_deleted.set()
        for pod in self.pods.values():
            pod.join()
