"""A client of the Go binding, with the interface of libpawl.py.

It runs in the program bindings/go/tests/remote, so a pause or a kill must go to `Client.pid`.
"""

import contextlib
import itertools
import json
import os
import queue
import subprocess
import threading

from . import libpawl
from .process import defer, spawn
from .timing import LONG_TTL, PATIENCE


class Client:
    def __init__(self, program, url, ttl=LONG_TTL, env=None, on_exit=lambda status: None):
        pipe = subprocess.PIPE
        self._process = spawn(program, url, f"{ttl}s", stdin=pipe, stdout=pipe, env=env)
        self.pid = self._process.pid
        self._ids, self._replies = itertools.count(1), {}
        threading.Thread(target=self._read, args=[on_exit], daemon=True).start()
        defer(self.close)

    def _read(self, on_exit):
        with self._process.stdout as lines:
            for line in lines:
                with contextlib.suppress(ValueError):  # A kill can cut the last line.
                    reply = json.loads(line)
                    self._replies.pop(reply["id"]).put(reply)
        on_exit(self._process.wait())
        for replies in self._replies.values():
            replies.put(None)

    def close(self):
        self._process.kill()
        self._process.stdin.close()

    def call(self, operation, **request):
        id, replies = next(self._ids), queue.SimpleQueue()
        self._replies[id] = replies
        line = json.dumps({"id": id, "operation": operation, **request}) + "\n"
        with contextlib.suppress(BrokenPipeError):  # on_exit reports that.
            os.write(self._process.stdin.fileno(), line.encode())

        reply = replies.get()
        assert reply, "the Go program has ended"
        if reply["code"]:
            raise libpawl.Error.by_code.get(reply["code"], libpawl.Error)(reply["message"])
        return reply["result"]

    def inspect(self, name="n"):
        return self.call("inspect", name=name)

    def acquire(self, name="n", wait=PATIENCE, ticket=b"", **options):
        result = self.call("acquire", name=name, seconds=wait, ticket=ticket.decode(), **options)
        return Lock(self, *result)

    def cycle(self, name="n"):
        lock = self.acquire(name)
        self.call("release", lock=lock.id)
        return lock.token_at(0)


class Lock:
    def __init__(self, client, id, slot, grants):
        self.client, self.id, self.slot, self._grants = client, id, slot, grants

    def token_at(self, index):
        return self._grants[index]["Token"]

    @property
    def held(self):
        return self.client.call("check", lock=self.id)

    @property
    def remaining(self):
        return self.client.call("remaining", lock=self.id)

    def lost_within(self, duration):
        """Unlike libpawl's, this does not return early."""
        threading.Event().wait(duration)
        return not self.held

    def detach(self, ttl, wait=None):
        return self.client.call("detach", lock=self.id, seconds=ttl).encode()

    def abandon(self, wait=None):
        with contextlib.suppress(libpawl.Error):
            self.client.call("release", lock=self.id)
