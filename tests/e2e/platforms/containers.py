"""A container as a process under bubblewrap: process 1, its user, its mounts, and a read-only root."""

import http.client
import json
import os
import re
import shlex
import signal
import subprocess
import time
from dataclasses import dataclass
from pathlib import Path

from support import EVERMINT, HERE

STARTUP_SECONDS = 2


@dataclass
class Image:
    """Each image has this machine's /usr, and at most one program of its own, which is its entry point."""

    program: Path | None
    user: int


IMAGES = {
    "evermint": Image(EVERMINT, 10001),
    "rclone": Image(HERE / "conda/bin/rclone", 0),
    "curl": Image(None, 100),
}


class Probe:
    """An HTTP probe with its period and its threshold."""

    def __init__(self, spec, container, address, passes):
        self.spec, self.address, self.passes = spec, address, passes
        (self.port,) = [p["containerPort"] for p in container["ports"] if p["name"] == spec["httpGet"]["port"]]
        self.due, self.failures = 0, 0

    def run_if_due(self):
        if time.monotonic() < self.due:
            return
        self.due = time.monotonic() + self.spec["periodSeconds"]
        if self.responds():
            self.passes, self.failures = True, 0
        else:
            self.failures += 1
            self.passes = self.passes and self.failures < self.spec["failureThreshold"]

    def responds(self):
        connection = http.client.HTTPConnection(self.address, self.port, timeout=self.spec["timeoutSeconds"])
        try:
            connection.request("GET", self.spec["httpGet"]["path"])
            return connection.getresponse().status < 400
        except (OSError, http.client.HTTPException):
            return False
        finally:
            connection.close()


class Container:
    def __init__(self, pod, spec):
        self.pod, self.spec, self.name = pod, spec, spec["name"]
        self.image = IMAGES[re.search(r"([^/:@]+)([:@][^/]*)?$", spec["image"])[1]]
        self.process, self.pid, self.probes = None, None, {}
        self.starts, self.started_at, self.next_start = 0, 0, 0

    def environment(self):
        variables = {"PATH": "/usr/local/bin:/usr/bin"}
        for variable in self.spec.get("env", []):
            if "valueFrom" in variable:
                assert variable["valueFrom"]["fieldRef"]["fieldPath"] == "metadata.name"
                variables[variable["name"]] = self.pod.name
            else:
                variables[variable["name"]] = expand(variable.get("value", ""), variables)
        return variables

    def as_user(self):
        """The start of a command that runs with the container's user and variables."""
        context = self.pod.spec.get("securityContext", {}) | self.spec.get("securityContext", {})
        groups = f"--groups={context['fsGroup']}" if "fsGroup" in context else "--clear-groups"
        user = [f"--reuid={context.get('runAsUser', self.image.user)}", f"--regid={context.get('runAsGroup', 0)}"]
        variables = [f"{name}={value}" for name, value in self.environment().items()]
        return ["/usr/bin/setpriv", *user, groups, "--no-new-privs", "/usr/bin/env", "-i", *variables]

    def file_system(self):
        """The options of bubblewrap. It gives the directories that it creates on its own the mode 0700."""
        options = ["--ro-bind", "/usr", "/usr", "--tmpfs", "/usr/local/bin", "--proc", "/proc", "--dev", "/dev"]
        for directory in ("bin", "lib", "lib64"):
            options += ["--symlink", f"usr/{directory}", f"/{directory}"]
        if self.image.program:
            options += ["--ro-bind", self.image.program, f"/usr/local/bin/{self.entry_point()}"]

        options += ["--dir", "/tmp", "--dir", "/etc", "--ro-bind", "/etc/ssl", "/etc/ssl"]
        options += ["--ro-bind", self.pod.kubelet.names, "/etc/names"]
        for file in ("hosts", "nsswitch.conf"):
            options += ["--symlink", f"names/{file}", f"/etc/{file}"]

        for mount in self.spec.get("volumeMounts", []):
            bind = "--ro-bind" if mount.get("readOnly") else "--bind"
            options += ["--dir", mount["mountPath"], bind, self.pod.volumes.paths[mount["name"]], mount["mountPath"]]
        if self.spec.get("securityContext", {}).get("readOnlyRootFilesystem"):
            options += ["--remount-ro", "/"]
        return [*options, "--chdir", self.spec.get("workingDir", "/")]

    def entry_point(self):
        (name,) = [name for name, image in IMAGES.items() if image is self.image]
        return name

    def start(self):
        words = self.spec.get("command", [self.entry_point()]) + self.spec.get("args", [])
        command = [expand(word, self.environment()) for word in words]
        info, info_writer = os.pipe()
        sandbox = ["bwrap", "--unshare-pid", "--as-pid-1", "--info-fd", str(info_writer), *self.file_system()]
        with open(self.pod.files / f"{self.name}.log", "a") as log:
            self.process = subprocess.Popen(
                [*self.pod.network.enter, *sandbox, *self.as_user(), *command],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                pass_fds=[info_writer],
            )
        os.close(info_writer)
        with open(info) as reader:
            self.pid = json.load(reader)["child-pid"]

        enter = ["nsenter", f"--target={self.pid}", "--net", "--mount", "--pid", "--root", "--wd", *self.as_user()]
        (self.pod.files / f"{self.name}.exec").write_text(f'exec {shlex.join(enter)} "$@"\n')

        # A container counts as alive, and as not ready, until its probes say otherwise.
        self.probes = {
            kind: Probe(self.spec[kind], self.spec, self.pod.network.address, passes=kind == "livenessProbe")
            for kind in ("livenessProbe", "readinessProbe")
            if kind in self.spec
        }
        self.starts += 1
        self.started_at = time.monotonic()
        self.next_start = self.started_at + min(2**self.starts, 30)

    def keep_running(self):
        """Starts the container, restarts it with a backoff, and runs its probes."""
        if not self.is_running():
            if time.monotonic() >= self.next_start:
                self.start()
            return
        for probe in self.probes.values():
            probe.run_if_due()
        if not self.passes("livenessProbe"):
            self.send(signal.SIGKILL)

    def passes(self, probe):
        return probe not in self.probes or self.probes[probe].passes

    def is_running(self):
        return self.process is not None and self.process.poll() is None

    def is_ready(self):
        return self.is_running() and self.passes("readinessProbe")

    def has_succeeded(self):
        return self.process is not None and self.process.poll() == 0

    def terminate(self):
        # Linux drops a signal for process 1 until it has a handler, and no program has one at its very start.
        time.sleep(max(0, self.started_at + STARTUP_SECONDS - time.monotonic()))
        self.send(signal.SIGTERM)

    def send(self, signal_number):
        if self.is_running():
            try:
                os.kill(self.pid, signal_number)
            except ProcessLookupError:
                pass


def expand(text, variables):
    """Replaces `$(NAME)` and `$$` as Kubernetes does. An unknown name stays."""
    return re.sub(r"\$\$|\$\((\w+)\)", lambda found: variables.get(found[1], found[0]) if found[1] else "$", text)
