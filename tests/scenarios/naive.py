"""Common lock recipes without pawl, which the scenarios use for comparison.

None of them detects the loss of a lock. The report quotes the first line of each docstring.
"""

import base64
import contextlib
import fcntl
import http.client
import json
import os
import signal
import threading
import time
from pathlib import Path
from urllib.parse import urlsplit

import psycopg
import redis
import redis.backoff
import redis.retry
import redis.sentinel
from harness.libpawl import Busy, Lost, Timeout, Unreachable
from harness.timing import let_pass

NAME = "lock"
POLL_INTERVAL = 0.05


class Recipe:
    """A client, and also the lock that it holds. A subclass defines `attempt` and `release`."""

    token, held, remaining = 0, True, float("inf")

    def __init__(self, url, ttl):
        self.url, self.ttl = url, ttl

    @property
    def addresses(self):
        pairs = (address.split(":") for address in urlsplit(self.url).netloc.split(","))
        return [(host, int(port)) for host, port in pairs]

    def acquire(self, name, wait):
        assert name == NAME
        deadline = time.monotonic() + wait
        while not self.attempt():
            if not wait:
                raise Busy("the lock is held")
            if time.monotonic() > deadline:
                raise Timeout(f"timed out after {wait:.0f} s")
            let_pass(POLL_INTERVAL)
        return self


class SetNx(Recipe):
    """SET NX PX, retried every 50 ms and released with compare-and-delete"""

    COMPARE_AND_DELETE = """
        if redis.call('GET', KEYS[1]) == ARGV[1] then return redis.call('DEL', KEYS[1]) end"""

    def __init__(self, url, ttl):
        super().__init__(url, ttl)
        self.value, self.ttl_ms = os.urandom(16), round(1000 * ttl)
        if url.startswith("redis+sentinel:"):
            self.nodes = [redis.sentinel.Sentinel(self.addresses).master_for("mymaster")]
        else:
            never = redis.retry.Retry(redis.backoff.NoBackoff(), 0)
            self.nodes = [redis.Redis(*address, retry=never) for address in self.addresses]

    def send(self, *command):
        """Return the number of nodes that gave a positive reply."""
        replies, errors = [], []
        for node in self.nodes:
            try:
                replies.append(bool(node.execute_command(*command)))
            except redis.RedisError as error:
                errors.append(error)
        if not replies:
            raise Unreachable(f"the Redis command failed: {errors[0]}")
        return sum(replies)

    def attempt(self):
        return self.send("SET", NAME, self.value, "NX", "PX", self.ttl_ms)

    def release(self):
        if not self.send("EVAL", self.COMPARE_AND_DELETE, 1, NAME, self.value):
            raise Lost("the key has expired or belongs to another client")


class SetNxOnOneNode(SetNx):
    """SET NX PX and compare-and-delete, without following redirections"""


class SetNxThenDel(SetNx):
    """SET NX PX, released with DEL"""

    def release(self):
        self.send("DEL", NAME)


class SetNxThenExpire(SetNx):
    """SETNX, then EXPIRE"""

    def attempt(self):
        return self.send("SETNX", NAME, self.value) and self.send("PEXPIRE", NAME, self.ttl_ms)


class SetNxThenWait(SetNx):
    """SET NX PX, then WAIT for one replica"""

    def attempt(self):
        granted = super().attempt()
        if granted and not self.send("WAIT", 1, 300):
            self.release()
            raise Unreachable("no replica acknowledged the lock")
        return granted


class Majority(SetNx):
    """SET NX PX on a majority of the nodes, with an allowance for clock drift"""

    def attempt(self):
        valid_until = time.monotonic() + 0.99 * self.ttl - 0.002
        if super().attempt() > len(self.nodes) / 2 and time.monotonic() < valid_until:
            return True
        with contextlib.suppress(Lost):
            self.release()


class AdvisoryLock(Recipe):
    """session-level pg_try_advisory_lock, retried every 50 ms"""

    def __init__(self, url, ttl):
        super().__init__(url, ttl)
        self.connection = psycopg.connect(url, autocommit=True, prepare_threshold=None)

    def attempt(self):
        return self.connection.execute("SELECT pg_try_advisory_lock(1)").fetchone()[0]

    def release(self):
        self.connection.execute("SELECT pg_advisory_unlock(1)")


class EtcdLease(Recipe):
    """create a key with a lease, read the token afterwards, renew through one endpoint"""

    KEY = base64.b64encode(NAME.encode()).decode()

    def post(self, method, timeout=10, **fields):
        connection = http.client.HTTPConnection(*self.addresses[0], timeout=timeout)
        try:
            connection.request("POST", f"/v3/{method}", json.dumps(fields))
            if (reply := connection.getresponse()).status == 200:
                return json.load(reply)
            raise Unreachable(f"etcd refused {method} with the status {reply.status}")
        except (OSError, http.client.HTTPException) as error:
            raise Unreachable(f"etcd did not reply to {method}: {error}") from error
        finally:
            connection.close()

    def attempt(self):
        if "kvs" in self.post("kv/range", key=self.KEY):
            return False

        self.lease = self.post("lease/grant", TTL=self.ttl)["ID"]
        reply = self.post(
            "kv/txn",
            compare=[{"key": self.KEY, "target": "VERSION", "version": 0}],
            success=[{"requestPut": {"key": self.KEY, "lease": self.lease}}],
        )
        if not reply.get("succeeded"):
            return self.release()

        threading.Thread(target=self.keep_renewing, args=[self.lease], daemon=True).start()
        self.token = self.read_token()
        return True

    def keep_renewing(self, lease):
        while True:
            let_pass(self.ttl / 3)
            with contextlib.suppress(Unreachable):
                self.post("lease/keepalive", timeout=2, ID=lease)

    def read_token(self):
        """This is a deliberate bug: another client may have acquired the lock meanwhile."""
        return int(self.post("kv/range", key=self.KEY)["header"]["revision"])

    def release(self):
        self.post("lease/revoke", ID=self.lease)


class EtcdLeaseWithPause(EtcdLease):
    """Stops its own process between the grant and the request for the token."""

    def read_token(self):
        signal.raise_signal(signal.SIGSTOP)
        return super().read_token()


class EtcdctlLock:
    """etcdctl lock NAME CMD"""

    @staticmethod
    def command(etcd, ttl):
        return [
            "etcdctl",
            f"--endpoints={etcd.address}",
            "--dial-timeout=60s",
            "lock",
            f"--ttl={ttl}",
            NAME,
            "--",
        ]


class FileRecipe(Recipe):
    @property
    def directory(self):
        return Path(self.url.removeprefix("file:"))


class Flock(FileRecipe):
    """flock on a file"""

    def attempt(self):
        self.file = open(self.directory / NAME, "a")
        try:
            fcntl.flock(self.file, fcntl.LOCK_EX | fcntl.LOCK_NB)
            return True
        except BlockingIOError:
            self.release()

    def release(self):
        self.file.close()


class FlockWithCounter(Flock):
    """flock, with a token counter that is replaced by rename"""

    def attempt(self):
        if not super().attempt():
            return False

        counter, draft = self.directory / "counter", self.directory / "counter.new"
        self.token = 1 + int(counter.exists() and counter.read_text() or 0)
        with contextlib.suppress(OSError):  # This is the deliberate bug.
            draft.write_text(str(self.token))
        draft.rename(counter)
        return True


class PidFile(FileRecipe):
    """a pid file that is removed if kill -0 finds no process"""

    def attempt(self):
        path = self.directory / "pid"
        try:
            os.kill(int(path.read_text()), 0)
        except (FileNotFoundError, ProcessLookupError):
            path.unlink(missing_ok=True)

        with contextlib.suppress(FileExistsError), open(path, "x") as file:
            return file.write(str(os.getpid()))

    def release(self):
        (self.directory / "pid").unlink()
