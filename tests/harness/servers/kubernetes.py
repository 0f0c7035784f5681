"""A Kubernetes API server."""

import contextlib
import http.client
import json
import ssl
import uuid

from ..process import run
from ..timing import wait_until
from .base import Server, find_program
from .etcd import Etcd


class Kubernetes(Server):
    """An API server and its etcd. The password is a bearer token.

    `url` belongs to an administrator. The user "app" has access only through a RoleBinding.
    """

    password = "first-token"
    namespace = "default"

    def __init__(self, *options):
        program = find_program("kube-apiserver", hint="; run ./check --latest")
        self.storage = Etcd()
        super().__init__()
        self._certificate = self.directory / "ca.crt"
        run(
            "openssl",
            "ecparam",
            "-name",
            "prime256v1",
            "-genkey",
            "-noout",
            "-out",
            "key",
            cwd=self.directory,
        )
        run(
            "openssl",
            "req",
            "-x509",
            "-key",
            "key",
            "-out",
            "ca.crt",
            "-subj",
            "/CN=test",
            "-addext",
            "subjectAltName=IP:127.0.0.1,IP:::1",
            cwd=self.directory,
        )
        (self.directory / "token").touch(0o600)
        (self.directory / "token").write_text("secret")
        self._write_tokens(self.password)
        self.command = [
            program,
            "--bind-address=127.0.0.1",
            "--advertise-address=127.0.0.1",
            f"--secure-port={self.port}",
            f"--etcd-servers=http://{self.storage.address}",
            "--endpoint-reconciler-type=none",
            "--service-cluster-ip-range=10.0.0.0/24",
            "--tls-cert-file=ca.crt",
            "--tls-private-key-file=key",
            "--token-auth-file=tokens.csv",
            "--authorization-mode=RBAC",
            "--service-account-issuer=https://127.0.0.1",
            "--service-account-key-file=key",
            "--service-account-signing-key-file=key",
            *options,
        ]
        self.start()

    def url_at(self, ports):
        return (
            f"kubernetes://127.0.0.1:{ports[0]}/{self.namespace}"
            f"?password-file={self.directory}/token&cacert={self._certificate}"
        )

    def login_url(self, password, url=None):
        url = (url or self.url).replace(f"password-file={self.directory}/token&", "")
        return super().login_url(password, url).replace("//app@", "//").replace("//app:", "//:")

    def _send(self, method, path, body, token="secret"):
        """Return the reply's body, or None if the request failed."""
        context = ssl.create_default_context(cafile=self._certificate)
        connection = http.client.HTTPSConnection(
            "127.0.0.1", self.port, timeout=30, context=context
        )
        kind = "merge-patch+json" if method == "PATCH" else "json"
        headers = {"Authorization": f"Bearer {token}", "Content-Type": f"application/{kind}"}
        with contextlib.closing(connection):
            connection.request(method, path, body and json.dumps(body), headers)
            response = connection.getresponse()
            return response.read() if response.status < 300 else None

    def request(self, path, body=None, token="secret"):
        """Send a GET, or POST the body as JSON. Return whether the request succeeded."""
        return self._send("POST" if body else "GET", path, body, token) is not None

    def lease(self, name, patch=None):
        """Return a Lease, after merging `patch` into it."""
        path = f"/apis/coordination.k8s.io/v1/namespaces/{self.namespace}/leases/{name}"
        return json.loads(self._send("PATCH" if patch else "GET", path, patch))

    def is_ready(self):
        """The API server creates the namespace shortly after it has reported that it is ready."""
        return self.request("/readyz") and self.request("/api/v1/namespaces/default")

    def use_new_namespace(self):
        self.start()
        self.namespace = f"test-{uuid.uuid4().hex[:8]}"
        return self.init()

    def init(self):
        rbac, leases = (
            f"/apis/{group}.k8s.io/v1/namespaces/{self.namespace}"
            for group in ["rbac.authorization", "coordination"]
        )
        self.request("/api/v1/namespaces", {"metadata": {"name": self.namespace}})
        assert self.request(
            f"{rbac}/rolebindings",
            {
                "metadata": {"name": "app"},
                "subjects": [{"kind": "User", "name": "app"}],
                "roleRef": {"kind": "ClusterRole", "name": "cluster-admin"},
            },
        )
        wait_until(lambda: self.request(f"{leases}/leases", token=self._token))
        return self

    def start(self):
        self.storage.start()
        super().start()

    def kill(self):
        super().kill()
        self.storage.kill()

    def erase(self):
        self.storage.erase()

    def back_up(self):
        self.storage.save_snapshot()

    def restore(self):
        self.kill()
        self.storage.restore_snapshot()
        self.start()

    def _write_tokens(self, token):
        self._token = token
        (self.directory / "tokens.csv").write_text(
            f"secret,admin,1,system:masters\n{token},app,2\n"
        )

    def set_password(self, password):
        if password != self._token:
            self._write_tokens(password)
            self.restart()
