"""A client of the Kubernetes API server, for the stand-ins."""

import http.client
import json
import ssl
import threading

API_SERVER, NODE = "10.96.0.1", "10.244.0.1"
NODE_NAME = "node"
ADMIN_TOKEN = "the-admin"


class ApiError(Exception):
    pass


class ApiServer:
    def __init__(self, ca_file):
        self.tls = ssl.create_default_context(cafile=ca_file)
        self.per_thread = threading.local()

    def call(self, method, path, body=None):
        if not hasattr(self.per_thread, "connection"):
            self.per_thread.connection = http.client.HTTPSConnection(API_SERVER, context=self.tls, timeout=60)
        connection = self.per_thread.connection
        headers = {
            "authorization": f"Bearer {ADMIN_TOKEN}",
            "content-type": "application/merge-patch+json" if method == "PATCH" else "application/json",
        }

        try:
            connection.request(method, path, body and json.dumps(body), headers)
            response = connection.getresponse()
            content = json.load(response)
        except (OSError, http.client.HTTPException) as error:
            connection.close()
            raise ApiError(f"{method} {path}: {error}") from error
        if response.status >= 300:
            raise ApiError(f"{method} {path}: {content['message']}")
        return content

    def get(self, path):
        return self.call("GET", path)
