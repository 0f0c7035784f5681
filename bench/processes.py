"""Runs pawl-bench, the servers and the workers."""

import ctypes
import json
import os
import subprocess
import sys
import time
from contextlib import ExitStack, contextmanager
from pathlib import Path

import psutil

from libraries import BUILD, LANGUAGES, ROOT

PROGRAMS = Path(os.environ["PAWL_BUILD"]).resolve()
PAWL_BENCH = PROGRAMS / "bench/c/pawl-bench"
BACKENDS = "redis", "redlock", "postgresql", "etcd"
STARTED = time.monotonic()


class Failure(Exception):
    """A measurement could not be completed."""


def progress(text):
    sys.stderr.write(f"[{time.monotonic() - STARTED:4.0f} s] {text}\n")


def pawl_bench(backend, scenario, *flags, service=None, **options):
    """Returns the result of pawl-bench. If the measurement failed, it has the key "error".

    Without a `service` from start_service, the measurement gets a new one.
    """
    arguments = [f"--scenario={scenario}", *flags]
    arguments += [f"--{name}={value}" for name, value in options.items()]
    progress(" ".join([f"{backend}: pawl-bench", *arguments]))

    with ExitStack() as stack:
        if backend != "file":
            service = service or stack.enter_context(start_service(backend))
            arguments += ["-u", service["url"], *(f"--server={pid}" for pid in service["pids"])]
        done = subprocess.run([PAWL_BENCH, *arguments], capture_output=True, text=True)
    if not done.stdout:
        raise Failure(done.stderr)

    row = json.loads(done.stdout)
    if row.get("faults"):
        row["error"] = f"the lock was violated: {row['example']}"
    if "error" in row:
        progress(f"{backend} failed: {row['error']}")
    return row | {"library": "pawl"}


@contextmanager
def child(command, **options):
    with subprocess.Popen(
        command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, **options
    ) as process:
        try:
            yield process
        finally:
            process.terminate()


def read_line(process):
    line = process.stdout.readline()
    if not line:
        raise Failure(f"{' '.join(process.args)} has exited")
    return line


@contextmanager
def start_service(backend, rtt_ms=0):
    """Yields the "url" and the "pids" of new servers."""
    with ExitStack() as stack:
        server = stack.enter_context(child([f"{ROOT}/bench/serve", backend]))
        service = json.loads(read_line(server))
        if rtt_ms:
            forward = [str(PAWL_BENCH), "--forward", f"--rtt={rtt_ms}ms", f"--url={service['url']}"]
            service["url"] = read_line(stack.enter_context(child(forward))).strip()
        yield service


def cpu_seconds(pids):
    """Reads the CPU clocks, because /proc and psutil count in steps of 10 ms.

    The total includes children, because PostgreSQL has one for each connection.
    """
    total = 0
    for parent in map(psutil.Process, pids):
        times = parent.cpu_times()
        total += times.children_user + times.children_system  # of those that have exited
        for process in parent, *parent.children():
            clock = ctypes.c_int()
            if ctypes.CDLL(None).clock_getcpuclockid(process.pid, ctypes.byref(clock)) == 0:
                total += time.clock_gettime(clock.value)
    return total


class Worker:
    """A process that runs one library. README.md describes the commands."""

    def __init__(self, library, process):
        self.library = library
        self.process = process
        self.usage = psutil.Process(process.pid)
        self.servers = []

    @contextmanager
    def connected(self, rtt_ms, clients=1):
        """Connects the worker to a new server."""
        with start_service(self.library.backend, rtt_ms) as service:
            self.servers = service["pids"]
            self.run("open", clients, service["url"])
            yield
            self.run("open", 0, service["url"])

    def run(self, command, count, argument):
        """Executes a command and returns its metrics, named as in README.md."""
        client_before = cpu_seconds([self.process.pid])
        server_before = cpu_seconds(self.servers)
        began = time.perf_counter()

        print(command, count, argument, file=self.process.stdin, flush=True)
        read_line(self.process)

        seconds = time.perf_counter() - began
        client_cpu = cpu_seconds([self.process.pid]) - client_before
        server_cpu = cpu_seconds(self.servers) - server_before
        waits_ms = sorted(json.loads(read_line(self.process)))
        if not waits_ms:
            return {}

        return {
            "n": len(waits_ms),
            "acquire_ms": seconds * 1e3,
            "ops_s": len(waits_ms) / seconds,
            "wait_p99_us": waits_ms[int(0.99 * len(waits_ms))] * 1e3,
            "wait_max_us": waits_ms[-1] * 1e3,
            "cpu_us": client_cpu * 1e6 / len(waits_ms),
            "server_cpu_us": server_cpu * 1e6 / len(waits_ms),
        }


@contextmanager
def start_worker(library):
    command = [*LANGUAGES[library.language].start, library.name]
    with child(command, cwd=BUILD / library.language) as process:
        yield Worker(library, process)
