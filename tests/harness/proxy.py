"""A TCP proxy that injects faults into established and new connections."""

import asyncio
import collections
import contextlib
import dataclasses
import math
import socket
import struct
import threading
import time
import typing

from .process import defer, reserve_port
from .timing import PATIENCE


@dataclasses.dataclass
class Direction:
    """The faults of one direction. Pipelined data overlaps its delays, as on a real network."""

    delay: float = 0
    drop: bool = False
    drop_after: float = math.inf  # sets `drop` once this many further segments have passed
    close_after: float = math.inf  # closes the connection once `received` exceeds this
    rewrite: typing.Callable = bytes  # replaces each segment; b"" closes the connection
    dropped: int = 0  # segments
    received: int = 0  # bytes


class _End(asyncio.Protocol):
    """One of the two sockets of a connection. It queues what it receives for its peer."""

    def __init__(self, proxy, direction):
        self.proxy, self.direction = proxy, direction
        self.transport = self.peer = None
        self.source = ""
        self.first_segment = b""
        self.queue = collections.deque()  # of (due time, data); empty data closes the peer

    def connection_made(self, transport):
        self.transport = transport
        if self.direction is self.proxy.requests:
            self.source = (transport.get_extra_info("peername") or [""])[0]

    def data_received(self, data):
        direction = self.direction
        direction.received += len(data)
        self.first_segment = self.first_segment or data
        direction.drop |= direction.drop_after <= 0
        direction.drop_after -= 1
        if direction is self.proxy.requests:
            self.proxy.last_request = data
        if direction.drop:
            direction.dropped += 1
        elif direction.received > direction.close_after:
            self.enqueue(data[: direction.close_after - direction.received])
            self.enqueue(b"")
        else:
            self.enqueue(direction.rewrite(data))

    def connection_lost(self, error):
        self.enqueue(b"")

    def enqueue(self, data):
        self.queue.append((time.monotonic() + self.direction.delay, data))
        if len(self.queue) == 1:
            self.forward()

    def is_frozen(self):
        proxy = self.proxy
        return (
            proxy.frozen
            or proxy.frozen_source == self.source
            or proxy.frozen_header
            and proxy.frozen_header in self.first_segment
        )

    def forward(self):
        while self.queue and self.peer:
            due, data = self.queue[0]
            frozen = self.is_frozen() or self.peer.is_frozen()
            if frozen or not self.peer.transport or due > time.monotonic():
                asyncio.get_running_loop().call_later(0.005, self.forward)
                return
            self.queue.popleft()
            if not data:
                self.peer.transport.close()
            elif not self.peer.transport.is_closing():
                self.peer.transport.write(data)

    def reset(self):
        self.peer = None
        if self.transport and not self.transport.is_closing():
            linger = socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0)
            self.transport.get_extra_info("socket").setsockopt(*linger)
            self.transport.abort()


class Proxy:
    """Forwards to each port of a service, which `url` then reaches, or to a single port."""

    def __init__(self, service):
        self.requests, self.replies = Direction(), Direction()
        self.frozen = False  # accepts connections, and forwards their data only after the thaw
        self.frozen_source = None  # the same, but only for the clients with this address
        self.frozen_header = None  # the same, but only if the first segment has these bytes
        self.refusing = False  # resets new connections
        self.connections = 0
        self.last_request = None
        self._targets = [service] if isinstance(service, int) else service.ports
        self._links = []
        self._listeners = []
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever, daemon=True)
        self._thread.start()

        self.ports = [reserve_port() for _ in self._targets]
        self.url = None if isinstance(service, int) else service.url_at(self.ports)
        for port, target in zip(self.ports, self._targets):
            self._call(self._listen(port, target))
        defer(self.stop)

    def cut(self, refuse=None):
        """Reset all connections. `refuse` sets `refusing`."""
        if refuse is not None:
            self.refusing = refuse
        self._call(self._reset(clients=True))

    def disconnect(self):
        """Reset all connections, and refuse new ones."""
        self.cut(refuse=True)

    def half_open(self):
        """Emulate a server that lost power: close its connections, but not those of the clients."""
        self._call(self._reset(clients=False))

    def heal(self):
        """End all faults."""
        for direction in self.requests, self.replies:
            direction.delay, direction.drop_after, direction.drop = 0, math.inf, False
        self.frozen = self.refusing = False
        self.frozen_header = None

    def replay(self, within=PATIENCE):
        """Send the last request again on a new connection, and return the reply."""
        with socket.create_connection(("127.0.0.1", self._targets[0]), within) as connection:
            connection.sendall(self.last_request)
            return connection.recv(4096)

    def stop(self):
        if self._thread.is_alive():
            self.disconnect()
            self._call(self._close())
            self._loop.call_soon_threadsafe(self._loop.stop)
            self._thread.join()
            for task in asyncio.all_tasks(self._loop):  # A client connected at the last moment.
                task.cancel()
            self._loop.run_until_complete(asyncio.sleep(0))
            self._loop.close()

    def _call(self, coroutine):
        asyncio.run_coroutine_threadsafe(coroutine, self._loop).result()

    async def _listen(self, port, target):
        def accept():
            client, server = _End(self, self.requests), _End(self, self.replies)
            client.peer, server.peer = server, client
            self.connections += 1
            task = asyncio.create_task(self._connect(client, server, target))
            self._links.append((client, server, task))
            return client

        self._listeners.append(await self._loop.create_server(accept, "127.0.0.1", port))

    async def _connect(self, client, server, target):
        while not client.transport:
            await asyncio.sleep(0)
        if not self.refusing:
            with contextlib.suppress(OSError):
                await self._loop.create_connection(lambda: server, "127.0.0.1", target)
                return
        client.reset()

    async def _reset(self, clients):
        links = list(self._links)
        await asyncio.gather(*(connecting for _, _, connecting in links))
        for client, server, _ in links:
            client.peer = None
            server.reset()
            if clients:
                client.reset()
        await asyncio.sleep(0)  # The loop closes the sockets in its next iteration.

    async def _close(self):
        for listener in self._listeners:
            listener.close()
        await self._reset(clients=True)
        for task in asyncio.all_tasks() - {asyncio.current_task()}:  # accepted during the close
            task.cancel()
        await asyncio.sleep(0)
