"""Child processes, and the resources that a test must free."""

import contextlib
import ctypes
import functools
import multiprocessing
import os
import random
import shutil
import signal
import socket
import subprocess
import tempfile
from pathlib import Path

from .timing import PATIENCE, wait_until

SOURCE = Path(__file__).resolve().parents[2]
BUILD = Path(os.environ.get("PAWL_BUILD") or SOURCE / "build-check").resolve()
PAWL = BUILD / "cli/pawl"
SKEW = BUILD / "tests/harness/skew.so"
PR_SET_PDEATHSIG = 1

_scopes = []


@contextlib.contextmanager
def scope():
    """Collect the calls of `defer`, and run their functions at the end of the block."""
    with contextlib.ExitStack() as stack:
        _scopes.append(stack)
        try:
            yield stack
        finally:
            _scopes.remove(stack)


def defer(function, *arguments):
    _scopes[-1].callback(function, *arguments)


def forget_libpq_variables():
    """They describe the user's server. PGHOSTADDR would even redirect the tests to it."""
    for name in [name for name in os.environ if name.startswith("PG")]:
        del os.environ[name]


@functools.cache
def _janitor():
    """Start a process that removes the temporary directories if this one is killed.

    It reads a pipe, which ends when this process and its forks have exited. A dying server can
    still create a file, so the removal is repeated after a failure. Return the prefix of the
    directories, and the process.
    """
    prefix = f"pawl-{os.urandom(4).hex()}"
    script = 'read -r _; for _ in 1 2 3 4 5; do rm -rf -- "$0"* && break; sleep 1; done'
    return prefix, subprocess.Popen(
        ["sh", "-c", script, Path(tempfile.gettempdir(), prefix)],
        cwd="/",
        start_new_session=True,
        stdin=subprocess.PIPE,
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
    )


def temporary_directory():
    """Unlike pytest's tmp_path, it can belong to another user and is short enough for a socket."""
    path = Path(tempfile.mkdtemp(prefix=_janitor()[0]))
    defer(shutil.rmtree, path)
    return path


def public_directory():
    """Return a replacement for /tmp. The janitor removes what a dying process still adds to it."""
    path = Path(tempfile.mkdtemp(prefix=_janitor()[0]))
    path.chmod(0o1777)
    defer(functools.partial(shutil.rmtree, path, ignore_errors=True))
    return path


def short_path():
    """Return a path for a program's temporary directory. Each process has only one such path."""
    path = Path(tempfile.gettempdir(), f"{_janitor()[0]}-0")
    defer(functools.partial(run, "rm", "-rf", path, check=False))
    return path


def reserve_port():
    """Return a port below the ephemeral range, which no outgoing connection can take.

    A socket stays bound to the port, so that other test programs do not choose it. A server can
    still bind it, because both sockets set SO_REUSEADDR and this one never listens.
    """
    holder = socket.socket()
    defer(holder.close)
    for port in random.sample(range(10000, 32000), 200):
        with contextlib.suppress(OSError):
            holder.bind(("127.0.0.1", port))
            holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            return port
    raise OSError("cannot find a free port")


def run(*command, check=True, **options):
    """Run a command, and return its standard output and error as one string."""
    options |= {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "timeout": 2 * PATIENCE}
    options.setdefault("input", "")
    result = subprocess.run(list(map(str, command)), text=True, **options)
    assert not check or result.returncode == 0, f"{command} failed: {result.stdout}"
    return result.stdout


def spawn(*command, user=None, **options):
    """Start a command that the kernel kills when the calling thread ends."""
    identity = [f"--reuid={user}", f"--regid={user}", "--clear-groups"] if user else []
    command = ["setpriv", *identity, "--pdeathsig=KILL", *map(str, command)]
    return subprocess.Popen(
        command, start_new_session=True, **{"stdin": subprocess.DEVNULL} | options
    )


def background(*command, **options):
    """Start a command that is killed with its children after the test."""
    process = spawn(*command, **options)
    defer(kill_group, process)
    return process


def kill_group(process):
    if process.poll() is None:
        os.killpg(process.pid, signal.SIGKILL)
        process.wait()


def is_paused(pid):
    """Return whether no thread of the process can run."""
    try:
        threads = [path.read_text() for path in Path(f"/proc/{pid}/task").glob("*/stat")]
    except (FileNotFoundError, ProcessLookupError):
        return False
    return all(stat.rpartition(") ")[2][0] in "TZ" for stat in threads)


def pause(pid):
    with contextlib.suppress(ProcessLookupError):
        os.kill(pid, signal.SIGSTOP)
        wait_until(lambda: is_paused(pid))


def resume(pid):
    with contextlib.suppress(ProcessLookupError):
        os.kill(pid, signal.SIGCONT)


def children(pid):
    """Return the children of a single-threaded process."""
    return [int(child) for child in Path(f"/proc/{pid}/task/{pid}/children").read_text().split()]


class Child(multiprocessing.get_context("fork").Process):
    """Calls a function in a forked process.

    The child inherits the connections that a proxy has at that time, so Proxy.cut misses them.
    """

    def __init__(self, function, *arguments):
        super().__init__(target=function, args=arguments)
        self.start()
        defer(self.stop)

    def run(self):
        ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, signal.SIGKILL)
        super().run()

    def stop(self):
        self.kill()
        self.join()

    def succeeds(self):
        """Resume the child if it is paused, and return whether the function ends normally."""
        resume(self.pid)
        self.join(2 * PATIENCE)
        return self.exitcode == 0
