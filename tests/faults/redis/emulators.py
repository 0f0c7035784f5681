"""Emulates services that stand in front of Redis, and has the checks that their tests share."""

import contextlib
import hashlib
import itertools
import re
import socket
import socketserver
import subprocess
import threading
import time
import zlib

from harness.command import pawl
from harness.process import PAWL, defer
from harness.servers import Redis


@contextlib.contextmanager
def holding(*arguments):
    """Keep `pawl run ARGUMENTS` running during the block, and yield its token."""
    command = [PAWL, "run", *arguments, "sh", "-c", "echo $PAWL_TOKEN; exec cat"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as holder:
        yield int(holder.stdout.readline())
    assert holder.returncode == 0


def assert_fence_rejects_stale_tokens(store):
    """The locks are on another server, whose tokens are first an hour ahead and then fall back."""
    locks = Redis()
    pawl("token", "advance", "--to", time.time_ns() // 1000 + 3600 * 10**6, locks.url)
    pawl("run", "-u", locks.url, "--seal", store, "fenced", "true")
    locks("FLUSHALL")
    pawl("run", "-u", locks.url, "--seal", store, "fenced", "true", status=121)


def _read_message(stream):
    line = stream.readline()
    if line.startswith(b"*"):
        return line + b"".join(_read_message(stream) for _ in range(int(line[1:])))
    if line.startswith(b"$") and int(line[1:]) >= 0:
        return line + stream.read(int(line[1:]) + 2)
    return line


def _bulk(data):
    return b"$%d\r\n%s\r\n" % (len(data), data)


class _Emulator(socketserver.ThreadingTCPServer):
    """Calls `relay` with each client's socket, in a new thread."""

    daemon_threads = True

    def __init__(self):
        super().__init__(("127.0.0.1", 0), None)
        self.port = self.server_address[1]
        self.url = f"redis://127.0.0.1:{self.port}"
        threading.Thread(target=self.serve_forever, args=[0.05], daemon=True).start()
        defer(self.server_close)
        defer(self.shutdown)

    def finish_request(self, client, _):
        client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        with contextlib.suppress(OSError):
            self.relay(client)


class Envoy(_Emulator):
    """The redis_proxy filter of Envoy.

    Commands with a key go to each port in turn, or to the cluster node that it names. Like Envoy
    1.40, it reports a cluster in INFO and a standalone server in HELLO, and refuses other commands.
    An `old` one refuses INFO and HELLO too.
    """

    KEYLESS = {b"CLUSTER", b"CONFIG", b"HELLO", b"INFO", b"SCAN", b"SUBSCRIBE"}
    REPLIES = {
        b"INFO": _bulk(b"redis_version:7.0.0\r\nredis_mode:cluster\r\nrun_id:%s\r\n" % (b"a" * 40)),
        b"HELLO": b"*4\r\n" + b"".join(map(_bulk, [b"mode", b"standalone", b"role", b"master"])),
    }

    def __init__(self, *ports, old=False):
        self._ports, self._replies = itertools.cycle(ports), {} if old else self.REPLIES
        super().__init__()

    def relay(self, client):
        requests = client.makefile("rb")
        while request := _read_message(requests):
            name = request.split(b"\r\n")[2]
            if name in self.KEYLESS:
                client.sendall(self._replies.get(name, b"-unsupported command '%s'\r\n" % name))
            else:
                client.sendall(self._forward(request, next(self._ports)))

    def _forward(self, request, port):
        with socket.create_connection(("127.0.0.1", port)) as server:
            server.sendall(request)
            reply = _read_message(server.makefile("rb"))
        if reply.startswith(b"-MOVED"):
            return self._forward(request, int(reply.split(b":")[-1]))
        return reply


class Sharding(Envoy):
    """A proxy that chooses a server by a script's first key, and sends all else to the first."""

    def __init__(self, *ports):
        self._shards = ports
        super().__init__()

    def relay(self, client):
        requests = client.makefile("rb")
        while request := _read_message(requests):
            key = re.match(rb"(?s)\*\d+\r\n\$\d\r\nEVAL.*?\r\n(pawl:.*?)\r\n", request)
            shard = zlib.crc32(key[1]) % len(self._shards) if key else 0
            client.sendall(self._forward(request, self._shards[shard]))


class Managed(_Emulator):
    """A managed service. It passes each connection to the next of `servers`. The restrictions are:

    INFO, TIME               scripts may not call the command
    keys                     scripts may not access undeclared keys
    run_id, master_replid2   INFO does not have the field
    """

    def __init__(self, *servers, restrictions=()):
        self._servers, self._scripts = itertools.cycle(servers), {}
        self._hidden = tuple(f"{name}:".encode() for name in restrictions)
        table = ", ".join(f"{name} = true" for name in restrictions)
        self._prelude = f"local restricted = {{{table}}}{_PRELUDE}".encode()
        super().__init__()

    def relay(self, client):
        with socket.create_connection(("127.0.0.1", next(self._servers).port)) as server:
            server.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            threading.Thread(
                target=self._relay_commands, args=[client, server], daemon=True
            ).start()
            for line in server.makefile("rb"):  # Renaming a field keeps the length of the reply.
                client.sendall(b"_" + line[1:] if line.startswith(self._hidden) else line)

    def _relay_commands(self, client, server):
        with contextlib.suppress(OSError), client.makefile("rb") as stream:
            while header := stream.readline():
                words = [
                    stream.read(int(stream.readline()[1:]) + 2)[:-2] for _ in range(int(header[1:]))
                ]
                if words[0] == b"EVALSHA" and words[1] in self._scripts:
                    words[:2] = b"EVAL", self._scripts[words[1]]
                if words[0] == b"EVAL":
                    self._scripts[hashlib.sha1(words[1]).hexdigest().encode()] = words[1]
                    words[1] = self._prelude + words[1]
                server.sendall(header + b"".join(map(_bulk, words)))
            server.shutdown(socket.SHUT_WR)


# Replaces the object `redis` for the script that follows.
_PRELUDE = r"""
local declared = {}
for _, key in ipairs(KEYS) do declared[key] = true end

local function keys_of(command, ...)
  if command == 'INFO' or command == 'TIME' or command == 'PUBLISH' then return {} end
  if command == 'EXISTS' or command == 'DEL' then return {...} end
  return {(...)}
end

local function restrict(call)
  return function(command, ...)
    if restricted[command] then error('This Redis command is not allowed from script') end
    for _, key in ipairs(keys_of(command, ...)) do
      if restricted.keys and not declared[key] then error('undeclared key, key: ' .. key) end
    end

    local reply = call(command, ...)
    if command == 'INFO' then
      for field in pairs(restricted) do reply = reply:gsub('\n' .. field .. ':[^\n]*', '') end
    end
    return reply
  end
end

local redis = {
  call = restrict(redis.call),
  pcall = restrict(redis.pcall),
  error_reply = redis.error_reply,
  status_reply = redis.status_reply,
}
"""
