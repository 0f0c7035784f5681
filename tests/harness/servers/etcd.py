"""etcd, alone or as a cluster."""

import base64
import contextlib
import http.client
import json
import socket

from ..process import reserve_port, run
from ..timing import PATIENCE, wait_until
from .base import Server, find_program, start_together


def _encode(text):
    return base64.b64encode(text.encode()).decode()


class Etcd(Server):
    """One member. `prefix` is the path of its URL."""

    FAST_ELECTIONS = "--heartbeat-interval=50", "--election-timeout=500"

    def __init__(
        self,
        *options,
        host="127.0.0.1",
        peer_host="127.0.0.1",
        start=True,
        prefix="/locks/",
        skewed=False,
    ):
        """Later options override earlier ones, including FAST_ELECTIONS."""
        super().__init__(skewed)
        self.host, self.prefix = host, prefix
        self.address = f"{host}:{self.port}"
        self.peer_url = f"http://{peer_host}:{reserve_port()}"
        self._tls = any(option.startswith("--cert-file") for option in options)
        self._needs_login = False
        client_url = f"{'https' if self._tls else 'http'}://{self.address}"
        self.command = [
            find_program("etcd"),
            f"--data-dir={self.data}",
            f"--listen-client-urls={client_url}",
            f"--advertise-client-urls={client_url}",
            f"--listen-peer-urls={self.peer_url}",
            f"--initial-advertise-peer-urls={self.peer_url}",
            "--bcrypt-cost=4",
            f"--initial-cluster=default={self.peer_url}",
            *self.FAST_ELECTIONS,
            *options,
        ]
        if start:
            self.start()

    def url_at(self, ports):
        return f"etcd://{self.host}:{ports[0]}{self.prefix}"

    def is_ready(self):
        """A member is healthy once its cluster has a leader."""
        if self._tls:
            socket.create_connection((self.host, self.port), 2).close()
            return True
        return '"health":"true"' in self.http("/health").replace(" ", "")

    def http(self, path, body=None, headers=None):
        connection = http.client.HTTPConnection(self.address, timeout=2 * PATIENCE)
        with contextlib.closing(connection):
            connection.request("POST" if body else "GET", path, body, headers or {})
            return connection.getresponse().read().decode()

    def call(self, method, prefix=None, **fields):
        """Send a request to the JSON gateway, which costs far less than starting etcdctl."""
        if prefix:
            fields |= {"key": prefix, "range_end": prefix[:-1] + chr(ord(prefix[-1]) + 1)}
        for name in fields.keys() & {"key", "range_end", "value"}:
            fields[name] = _encode(fields[name])

        headers = {}
        if self._needs_login and method != "auth/authenticate":
            login = self.call("auth/authenticate", name="root", password="rootpw")
            headers["Authorization"] = login["token"]
        reply = json.loads(self.http(f"/v3/{method}", json.dumps(fields), headers))
        assert "error" not in reply, reply
        return reply

    def ctl(self, *arguments, **options):
        login = ["--user=root:rootpw"] if self._needs_login else []
        return run(
            "etcdctl",
            "--command-timeout=30s",
            "--dial-timeout=30s",
            f"--endpoints={self.address}",
            *login,
            *arguments,
            **options,
        )

    @property
    def version(self):
        return tuple(map(int, json.loads(self.http("/version"))["etcdserver"].split(".")))

    def is_leader(self):
        status = self.call("maintenance/status")
        return status.get("leader") == status["header"]["member_id"]

    def save_snapshot(self):
        self.ctl("snapshot", "save", self.directory / "snapshot")

    def restore_snapshot(self, *options):
        self.kill()
        self.erase()
        self.ctl(
            "snapshot",
            "restore",
            self.directory / "snapshot",
            f"--data-dir={self.data}",
            f"--initial-cluster=default={self.peer_url}",
            f"--initial-advertise-peer-urls={self.peer_url}",
            *options,
        )
        self.start()

    def put(self, key, value="value", **fields):
        self.call("kv/put", key=key, value=value, **fields)

    def fill(self):
        """Write until the member has exceeded its --quota-backend-bytes."""

        def raises_alarm():
            self.http("/v3/kv/put", json.dumps({"key": _encode("big"), "value": "x" * 100000}))
            return "NOSPACE" in str(self.call("maintenance/alarm"))

        wait_until(raises_alarm)

    def delete(self, prefix="/locks/n/"):
        self.call("kv/deleterange", prefix)

    def get(self, prefix="/locks/n/"):
        """Return the keys and their metadata, oldest first."""
        pairs = self.call("kv/range", prefix).get("kvs", [])
        for pair in pairs:
            for name in "key", "value":
                pair[name] = base64.b64decode(pair.get(name, "")).decode(errors="replace")
        return sorted(pairs, key=lambda pair: int(pair["create_revision"]))

    def keys(self, prefix="/locks/n/"):
        return [pair["key"] for pair in self.get(prefix) if "%token" not in pair["key"]]

    def await_keys(self, count, prefix="/locks/n/"):
        wait_until(lambda: len(self.keys(prefix)) == count)

    def records(self, name):
        return self.keys(f"/locks/{name}/")

    def revision(self):
        return int(self.call("kv/range", key="x")["header"]["revision"])

    def leases(self):
        """Omits the leases with the least TTL, from which connections read the start time."""
        self.put("barrier")  # The list of leases is not linearizable.
        ids = [lease["ID"] for lease in self.call("lease/leases").get("leases", [])]
        return [
            id for id in ids if int(self.call("lease/timetolive", ID=id).get("grantedTTL", 0)) > 2
        ]

    def revoke_only_lease(self):
        [lease] = self.leases()
        self.call("lease/revoke", ID=lease)

    def metric(self, name, label=""):
        samples = [line for line in self.http("/metrics").splitlines() if line.startswith(name)]
        return sum(float(line.rpartition(" ")[2]) for line in samples if label in line)

    def requests(self, method):
        return self.metric("grpc_server_started_total", f'grpc_method="{method}"')

    def messages(self, method):
        return self.metric("grpc_server_msg_received_total", f'grpc_method="{method}"')

    def watchers(self):
        return self.metric("etcd_debugging_mvcc_watcher_total")

    def proposals(self):
        return self.metric("etcd_server_proposals_committed_total")

    def add_users(self):
        """Create root, and the user "app" with a role for /locks/."""
        for name, password in ("root", "rootpw"), ("app", self.password):
            self.call("auth/user/add", name=name, password=password)
        self.call("auth/role/add", name="locks")
        permission = {
            "permType": "READWRITE",
            "key": _encode("/locks/"),
            "range_end": _encode("/locks0"),
        }
        self.call("auth/role/grant", name="locks", perm=permission)
        self.call("auth/user/grant", user="app", role="locks")
        self.call("auth/user/grant", user="root", role="root")

    def enable_authentication(self):
        """From now on, `call` and `ctl` log in as root."""
        self.call("auth/enable")
        self._needs_login = True

    def set_password(self, password):
        if not self._needs_login:
            self.add_users()
            self.enable_authentication()
        self.call("auth/user/changepw", name="app", password=password)


def etcd_cluster(members):
    """Start members that were created with start=False as one cluster."""
    peers = ",".join(f"m{i}={member.peer_url}" for i, member in enumerate(members))
    for i, member in enumerate(members):
        member.command += [f"--name=m{i}", f"--initial-cluster={peers}"]
    start_together(members)
    return members


def etcd_url(members):
    return f"etcd://{','.join(member.address for member in members)}{members[0].prefix}"
