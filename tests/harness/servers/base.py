"""What all servers have in common. Each runs on loopback and in a temporary directory."""

import contextlib
import fcntl
import http.client
import os
import shutil
import signal
import struct
import time
import zlib
from pathlib import Path
from unittest import SkipTest
from urllib.parse import quote

from .. import process
from ..process import BUILD, PAWL, SKEW, defer, reserve_port, run, temporary_directory
from ..timing import PATIENCE, wait_until


def find_program(name, directory=None, hint=""):
    path = shutil.which(name, path=directory or os.environ["PATH"] + ":/usr/sbin")
    if not path:
        raise SkipTest(f"{name} is not installed{hint}")
    return path


class Service:
    """What the tests of every backend can do with a service.

    A subclass also has `ports`, `url_at(ports)`, `start`, `kill`, `pause`, `resume`, `erase`, and
    `set_password`, which creates or changes the user "app".
    """

    has_leases = True
    needs_init = False
    password = "p@:/#%+= é"

    @property
    def url(self):
        return self.url_at(self.ports)

    def login_url(self, password, url=None):
        """Return a URL for the user "app". The password can be a string or a file."""
        scheme, _, rest = (url or self.url).partition("://")
        rest = rest.rpartition("@")[2]
        if isinstance(password, Path):
            return f"{scheme}://app@{rest}{'&' if '?' in rest else '?'}password-file={password}"
        return f"{scheme}://app:{quote(password, safe='')}@{rest}"

    def init(self):
        """Prepare an empty service for locks, and return the service."""
        if self.needs_init:
            run(PAWL, "init", self.url)
        return self

    def restart(self):
        self.kill()
        self.start()

    def lose_data(self):
        self.kill()
        self.erase()
        self.start()
        self.init()

    def records(self, name):
        """Return what the service stores about the holders and waiters of a lock."""
        from ..libpawl import Client  # Only pytest can load a libpawl that has a sanitizer.

        with process.scope():
            return Client(self.url).inspect(name)


class Server(Service):
    """One process that keeps its state in the directory "data".

    A subclass sets `command` and defines `is_ready`.
    """

    user = None
    kill_signal = signal.SIGKILL

    def __init__(self, skewed=False):
        self.directory = temporary_directory()
        self.data = self.directory / "data"
        self.port = reserve_port()
        self.ports = [self.port]
        self._process, self._paused, self._environment = None, [], {}
        self._erased = False
        if self.user:
            shutil.chown(self.directory, self.user, self.user)
        if skewed:  # The server's user may be unable to read the build directory.
            library = shutil.copy(SKEW, self.directory)
            (self.directory / "skew").write_bytes(bytes(24))
            self._environment = {"LD_PRELOAD": library, "PAWL_TEST_SKEW": f"{self.directory}/skew"}
        defer(self.kill)

    @property
    def pid(self):
        return self._process.pid

    @property
    def has_exited(self):
        """Whether the process has ended without a call of `kill`."""
        return self._process and self._process.poll() is not None

    @property
    def log(self):
        return (self.directory / "log").read_text(errors="replace")

    def create_data(self, create):
        """Call `create` to make the data directory, or copy the result of an earlier call.

        Creating a database takes seconds, and copying it does not. Copies have the same identity,
        so a server whose data was erased always gets a new database.
        """
        if self._erased:
            return create()
        program = Path(self.command[0])
        version = zlib.crc32(f"{program} {program.stat().st_size} {self.user}".encode())
        template = BUILD / f"tests/{program.name}-{version:x}"
        template.parent.mkdir(parents=True, exist_ok=True)
        with open(f"{template}.lock", "w") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            if not template.exists():
                create()
                run("cp", "-aT", self.data, f"{template}.new")
                os.rename(f"{template}.new", template)
                return
        run("cp", "-a", template, self.data)

    def spawn(self):
        with open(self.directory / "log", "a") as log:
            self._process = process.spawn(
                *self.command,
                user=self.user,
                cwd=self.directory,
                env=os.environ | self._environment,
                stdout=log,
                stderr=log,
            )

    def await_ready(self):
        def has_started():
            assert self._process.poll() is None, self.log[-2000:]
            with contextlib.suppress(OSError, http.client.HTTPException):
                return self.is_ready()

        wait_until(has_started, 3 * PATIENCE)

    def start(self):
        """Start the server unless it is running, and wait until it is ready."""
        self.resume()
        if not self._process:
            self.spawn()
            self.await_ready()

    def kill(self, signal_number=None):
        self.resume()
        if self._process:

            def stop():
                self._process.send_signal(signal_number or self.kill_signal)
                return self._process.poll() is not None

            wait_until(stop)  # PostgreSQL can miss a signal during its startup.
            self._process = None

    def pause(self):
        process.pause(self._process.pid)
        self._paused = [self._process.pid, *process.children(self._process.pid)]
        for pid in self._paused:
            process.pause(pid)

    def resume(self):
        while self._paused:
            process.resume(self._paused.pop())

    def erase(self):
        shutil.rmtree(self.data)
        self._erased = True

    def back_up(self):
        self.kill()
        run("cp", "-a", self.data, self.directory / "backup")
        self.start()

    def restore(self):
        self.kill()
        shutil.rmtree(self.data)
        (self.directory / "backup").rename(self.data)
        self.start()

    def shift_clock(self, offset):
        """Set the offset of the wall clock of a server that is `skewed`."""
        self._write_skew(0, struct.pack("q", round(1000 * offset)))

    def stop_clock(self, stopped=True):
        """Stop the wall clock of a server that is `skewed`, or let it catch up again."""
        self._write_skew(8, struct.pack("q", time.time_ns() // 1000))
        self._write_skew(16, struct.pack("?", stopped))

    def _write_skew(self, position, data):
        with open(self.directory / "skew", "r+b") as file:
            file.seek(position)
            file.write(data)


class Group(Service):
    """A service that consists of the servers in `nodes`."""

    @property
    def ports(self):
        return [node.port for node in self.nodes]

    def _on_every_node(method):
        def call(self, *arguments):
            for node in self.nodes:
                getattr(node, method)(*arguments)

        return call

    start, kill, pause, resume, erase, set_password = map(
        _on_every_node, ["start", "kill", "pause", "resume", "erase", "set_password"]
    )


def start_together(servers):
    """Start servers in parallel. No member of a cluster is ready until a quorum has started."""
    for server in servers:
        server.spawn()
    for server in servers:
        server.await_ready()


def addresses(ports):
    return ",".join(f"127.0.0.1:{port}" for port in ports)
