"""The volumes of a pod, with the owners and modes that a kubelet gives them."""

import base64
import os
import subprocess

from api_server import ApiError


class Volumes:
    def __init__(self, api, pod, directory, claims):
        """`directory` belongs to this pod, and `claims` has the contents of all persistent volumes."""
        self.api, self.pod, self.directory, self.claims = api, pod, directory, claims
        self.namespace = f"/api/v1/namespaces/{pod['metadata']['namespace']}"
        self.group = pod["spec"].get("securityContext", {}).get("fsGroup")
        self.paths, self.tokens = {}, {}

    def sources(self):
        for volume in self.pod["spec"].get("volumes", []):
            (kind,) = set(volume) - {"name"}
            yield volume["name"], kind, volume[kind]

    def mount(self):
        """Raises ApiError while a claim, a Secret or a ConfigMap is missing."""
        for name, kind, source in self.sources():
            path = self.directory / name
            if kind == "persistentVolumeClaim":
                claim = self.api.get(f"{self.namespace}/persistentvolumeclaims/{source['claimName']}")
                if "deletionTimestamp" in claim["metadata"]:
                    raise ApiError("the scheduler places no pod whose claim is being deleted")
                path = self.claims / claim["metadata"]["uid"]
                (path / "lost+found").mkdir(mode=0o700, parents=True, exist_ok=True)
            path.mkdir(parents=True, exist_ok=True)

            if kind == "emptyDir":
                path.chmod(0o777)
            if kind in ("persistentVolumeClaim", "emptyDir") and self.group:
                self.give_to_group(path)
            self.paths[name] = path
        self.refresh()

    def give_to_group(self, path):
        """`fsGroup` changes every file of a volume, each time that it is mounted."""
        script = 'chgrp -R "$1" "$2"; chmod -R ug+rw "$2"; find "$2" -type d -exec chmod ug+x,g+s {} +'
        subprocess.run(["sh", "-ec", script, "sh", str(self.group), path], check=True)

    def refresh(self):
        """Brings the files from Secrets and ConfigMaps up to date."""
        for name, kind, source in self.sources():
            if kind in ("persistentVolumeClaim", "emptyDir"):
                continue
            mode = source["defaultMode"] | (0o440 if self.group else 0)
            for file, content in self.files(kind, source).items():
                self.replace(self.paths[name] / file, content, mode)

    def replace(self, path, content, mode):
        if path.exists() and path.read_bytes() == content:
            return
        new = path.with_name(f"..{path.name}")
        new.write_bytes(content)
        os.chown(new, 0, self.group or 0)
        new.chmod(mode)
        new.rename(path)

    def files(self, kind, source):
        """The contents by name, of a volume or of one source of a projected volume."""
        if kind == "projected":
            files = {}
            for part in source["sources"]:
                ((part_kind, part_source),) = part.items()
                files |= self.files(part_kind, part_source)
            return files
        if kind == "serviceAccountToken":
            return {source["path"]: self.token(source.get("audience"))}
        if kind == "downwardAPI":
            # Only the volume of the service account has one, and no program here reads it.
            return {}

        if kind == "secret":
            secret = self.api.get(f"{self.namespace}/secrets/{source.get('secretName') or source['name']}")
            data = {key: base64.b64decode(value) for key, value in secret["data"].items()}
        else:
            assert kind == "configMap", f"the stand-in has no volumes of the kind {kind}"
            config_map = self.api.get(f"{self.namespace}/configmaps/{source['name']}")
            data = {key: value.encode() for key, value in config_map["data"].items()}
        if "items" in source:
            return {item["path"]: data[item["key"]] for item in source["items"]}
        return data

    def token(self, audience):
        """A token of the pod's service account. It lasts an hour, which is longer than any pod here."""
        if audience not in self.tokens:
            bound = {"apiVersion": "v1", "kind": "Pod", "name": self.pod["metadata"]["name"]}
            request = {"spec": {"audiences": [audience] if audience else [], "boundObjectRef": bound}}
            account = f"{self.namespace}/serviceaccounts/{self.pod['spec']['serviceAccountName']}"
            self.tokens[audience] = self.api.call("POST", f"{account}/token", request)["status"]["token"].encode()
        return self.tokens[audience]
