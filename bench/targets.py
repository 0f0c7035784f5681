"""The limits that detect a regression. Each function yields the values of the limits above it.

Each limit leaves room for the variation between runs on two shared cores.
"""

import operator
import re
import subprocess
import tempfile
import time
from contextlib import contextmanager
from pathlib import Path
from statistics import median
from urllib.parse import urlsplit
from urllib.request import ProxyHandler, build_opener

import redis

from libraries import ROOT
from processes import PROGRAMS, Failure, child, pawl_bench, progress, read_line, start_service

PAWL = PROGRAMS / "cli/pawl"
PROBE = PROGRAMS / "bench/c/probe"
RELATIONS = {"<": operator.lt, "≤": operator.le, "≥": operator.ge}
MEASUREMENTS = []


def target(*declared):
    """Declares the targets of a function, each as (description, relation, limit)."""
    return lambda function: MEASUREMENTS.append((function, declared))


def output(*command):
    done = subprocess.run(
        [str(part) for part in command], stdin=subprocess.DEVNULL, capture_output=True, text=True
    )
    if done.returncode:
        raise Failure(f"{Path(command[0]).name} exited with {done.returncode}: {done.stderr}")
    return done.stdout


def seconds_of(*command):
    began = time.perf_counter()
    output(*command)
    return time.perf_counter() - began


def bench(backend, scenario, *flags, **options):
    row = pawl_bench(backend, scenario, *flags, **options)
    if "error" in row:
        raise Failure(row["error"])
    return row


def probe(*arguments):
    return float(output(PROBE, *arguments))


@contextmanager
def paused_probe(*arguments):
    """Waits until the probe pauses. Yields a function that resumes it and returns its result."""
    with child([str(part) for part in (PROBE, *arguments)]) as process:

        def resume():
            print(file=process.stdin, flush=True)
            return float(read_line(process))

        read_line(process)
        yield resume


@contextmanager
def holding_10000_locks(url, ttl_ms):
    with paused_probe("hold", url, ttl_ms) as resume:
        yield
        if resume():
            raise Failure("a held lock was lost")


@target(
    ("`file:` cycles/s, ratio to baseline", "≥", 0.17),
    ("`file:` median handover, µs", "<", 160),
    ("`file:` bytes per lock", "<", 1024),
)
def file_locks(session):
    yield bench("file", "cycle", "--raw", tries=5, seconds=session.seconds)["ratio"]
    yield bench("file", "handoff", tries=5, seconds=session.seconds)["p50_us"]
    yield bench("file", "many", tries=3)["bytes_per_lock"]


@target(("`file:` median handover among 200 processes, ratio to limit", "<", 1))
def file_crowd(session):
    # A handover needs two wakeups. Where those are slow, flock(2) sets the limit.
    row = bench("file", "handoff", "--raw", clients=200, tries=1, seconds=3 * session.seconds)
    yield row["p50_us"] / max(100, 15 * row["raw_p50_us"])


@target(("`pawl run` minus `flock`, ms", "≤", 5))
def run_overhead(_):
    with tempfile.TemporaryDirectory() as directory:
        pawl, flock = zip(
            *(
                (
                    seconds_of(PAWL, "run", "-u", f"file:{directory}", "n", "--", "true"),
                    seconds_of("flock", f"{directory}/flock", "true"),
                )
                for _ in range(300)
            )
        )
    yield (median(pawl) - median(flock)) * 1e3


@target(
    ("PostgreSQL cycles/s, ratio to baseline", "≥", 0.55),
    ("the same with 32 contenders", "≥", 0.65),
    ("their most / fewest grants", "<", 1.5),
    ("PostgreSQL acquire time, 10,000th / first lock", "≤", 4),
)
def postgresql_locks(session):
    with start_service("postgresql") as service:
        row = bench(
            "postgresql", "cycle", "--raw", service=service, tries=5, seconds=session.seconds
        )
        yield row["ratio"]

        row = bench(
            "postgresql",
            "relay",
            "--raw",
            service=service,
            clients=32,
            tries=session.tries,
            seconds=4 * session.seconds,
        )
        yield row["ratio"]
        yield row["grants_max"] / row["grants_min"]
        yield probe("slowdown", service["url"])


@target(
    ("etcd requests per handover, 1,000 waiters", "<", 2.2),
    ("their slowest handover, ms", "≤", 5000),
)
def etcd_queue(_):
    with start_service("etcd") as service, paused_probe("queue", service["url"]) as resume:

        def metric(pattern):
            address = f"http://{urlsplit(service['url']).netloc}/metrics"
            text = build_opener(ProxyHandler({})).open(address).read().decode()
            return sum(map(float, re.findall(rf"^{pattern}.* (\S+)$", text, flags=re.M)))

        deadline = time.monotonic() + 60
        while metric("etcd_debugging_mvcc_keys_total") < 1000:
            if time.monotonic() > deadline:
                raise Failure("the waiters did not join the queue within a minute")
            time.sleep(0.1)

        requests = 'grpc_server_started_total{grpc_method="(?:Txn|DeleteRange)"'
        before = metric(requests)
        slowest_ms = resume()
        yield (metric(requests) - before) / 1000
        yield slowest_ms


@target(("Redis requests/s to renew 10,000 locks", "≤", 60))
def renewals(_):
    with start_service("redis") as service, holding_10000_locks(service["url"], ttl_ms=6000):
        with redis.Redis.from_url(service["url"]) as server:
            server.config_resetstat()
            time.sleep(7)
            commands = server.info("commandstats")
    yield sum(stats["calls"] for name, stats in commands.items() if "_eval" in name) / 7


@target(
    ("longest async call, 10,000 locks expire, ms", "≤", 5),
    ("the same when Redis crashes", "≤", 10),
)
def longest_call(session):
    def after_crash():
        with start_service("redis") as service:
            return probe("longest-call", service["url"], service["pids"][0])

    # The best trial counts, because the kernel can delay any one call.
    for trial in (lambda: probe("longest-call", "mem:"), after_crash):
        durations = [trial()]
        while min(durations) > 5 and len(durations) < session.tries:
            durations.append(trial())
        yield min(durations)


@target(("listing 10,000 locks, slowest backend, s", "≤", 2))
def listing(session):
    def list_locks(url):
        with holding_10000_locks(url, ttl_ms=120000):
            return min(seconds_of(PAWL, "ls", "--json", "-u", url) for _ in range(session.tries))

    with tempfile.TemporaryDirectory() as directory:
        durations = [list_locks(f"file:{directory}")]
    for backend in ("redis", "redlock", "postgresql", "etcd"):
        with start_service(backend) as service:
            durations.append(list_locks(service["url"]))
    yield max(durations)


@target(("`./run` with nothing to build, ms", "<", 333), ("`pawl demo`, s", "<", 5))
def commands(_):
    yield min(seconds_of(ROOT / "run", "version") for _ in range(5)) * 1e3
    yield seconds_of(PAWL, "demo")


@target(
    ("Redis, share of 64 slots in use, %", "≥", 70),
    ("Redis, share of 256 slots in use, %", "≥", 60),
    ("PostgreSQL, share of 64 slots in use, %", "≥", 60),
    ("etcd, share of 16 slots in use, %", "≥", 60),
)
def semaphores(session):
    for backend, slots in ("redis", 64), ("redis", 256), ("postgresql", 64), ("etcd", 16):
        yield bench(
            backend,
            "slots",
            slots=slots,
            clients=4,
            callers=slots // 2,
            hold="50ms",
            rtt="2ms",
            tries=1,
            seconds=4 * session.seconds,
        )["busy_percent"]


def callers(count, rtt_ms):
    return {"callers": count, "rtt_ms": rtt_ms}


# The targets against another library use the rows of a section. Each has a description, the point
# that selects the rows, and a limit for the ratio of pawl's metric to the library's.
COMPARISONS = {
    ("mysql", "shedlock"): [
        ("MariaDB cycles/s, 1 caller", callers(1, 0), "ops_s", "≥", 0.7),
        ("MariaDB cycles/s, 10 callers", callers(10, 0), "ops_s", "≥", 0.75),
        ("MariaDB cycles/s, 100 callers at 1 ms", callers(100, 1), "ops_s", "≥", 2.2),
    ],
    ("leases", "shedlock"): [
        ("PostgreSQL lease cycles/s, 1 caller", callers(1, 0), "ops_s", "≥", 0.6),
        ("PostgreSQL lease cycles/s, 10 callers", callers(10, 0), "ops_s", "≥", 0.65),
        ("PostgreSQL lease cycles/s, 100 callers at 1 ms", callers(100, 1), "ops_s", "≥", 2.1),
    ],
    ("peers", "etcd-mutex"): [
        ("etcd cycles/s, 100 callers at 1 ms", callers(100, 1), "ops_s", "≥", 1.5),
        ("etcd server CPU, 100 callers at 1 ms", callers(100, 1), "server_cpu_us", "≤", 0.6),
    ],
    ("semaphore", "redis-semaphore"): [
        ("semaphore cycles/s, 128 clients", {"clients": 128}, "ops_s", "≥", 0.75),
        ("semaphore server CPU, 128 clients", {"clients": 128}, "server_cpu_us", "≤", 2),
    ],
}


def compare(rows, rival, description, point, key, relation, limit):
    rows = [row for row in rows if point.items() <= row.items()]
    theirs = next(row for row in rows if row["library"] == rival)
    ours = next(
        row
        for row in rows
        if row["library"].startswith("pawl") and row["backend"] == theirs["backend"]
    )

    result = {"target": f"{description}, ratio to {rival}", "limit": f"{relation} {limit}"}
    if "error" in ours:
        return result | {"met": False, "error": ours["error"]}
    value = ours[key] / theirs[key]
    return result | {"value": value, "met": RELATIONS[relation](value, limit)}


def targets(session):
    for (section, rival), comparisons in COMPARISONS.items():
        measured = session.results.get(section, [])
        if any(row["library"] == rival for row in measured):
            yield from (compare(measured, rival, *comparison) for comparison in comparisons)
        else:
            progress(f"targets: skipping {rival}, which the section {section} has not measured")

    for function, declared in MEASUREMENTS:
        progress(f"targets: {function.__name__}")
        rows = [
            {"target": name, "limit": f"{relation} {limit:,}", "met": False}
            for name, relation, limit in declared
        ]
        try:
            for value, row, (_, relation, limit) in zip(function(session), rows, declared):
                row.update(value=value, met=RELATIONS[relation](value, limit))
        except (Failure, OSError, redis.RedisError) as failure:
            progress(f"{function.__name__} failed: {failure}")
            for row in rows:
                row.update(error=str(failure))
        yield from rows
