"""The measurements. Each section here yields rows in the JSON format of pawl-bench."""

from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import ExitStack
from operator import itemgetter
from statistics import median

from fence import fence
from libraries import LANGUAGES, sql_libraries
from processes import BACKENDS, pawl_bench, progress, start_service, start_worker
from targets import targets

# Pairs of callers and RTT in milliseconds. The table's points are measured repeatedly.
TABLE_POINTS = [(1, 0), (100, 1)]
PLOT_POINTS = [(1, 1), (10, 1), (256, 1), (100, 0), (100, 5), (100, 20)]
SQL_POINTS = [(1, 0), (1, 1), (10, 0), (10, 1), (100, 1)]

# Triples of backend, slots and clients.
SEMAPHORE_POINTS = [
    ("redis", 64, 4),
    ("redis", 256, 4),
    ("redis", 64, 128),
    ("redlock", 64, 4),
    ("postgresql", 64, 4),
    ("etcd", 16, 4),
]


class Session(ExitStack):
    """The settings of a run, its warm workers and its results."""

    def __init__(self, libraries, quick):
        super().__init__()
        self.libraries = libraries
        self.quick = quick
        self.seconds = 0.125 if quick else 0.5
        self.tries = 1 if quick else 3
        self.workers = {}
        self.results = {}  # the rows of each finished section

    def backends(self):
        return sorted({library.backend for library in self.libraries}, reverse=True)

    def warm_worker(self, library):
        if library not in self.workers:
            progress(f"{library.name}: warming up")
            seconds = self.seconds if self.quick else LANGUAGES[library.language].warm_up_seconds
            worker = self.workers[library] = self.enter_context(start_worker(library))
            with worker.connected(rtt_ms=0):
                worker.run("cycle", 4, seconds)
        return self.workers[library]


def summarize(library, trials, **parameters):
    medians = {key: median(trial[key] for trial in trials) for key in trials[0]}
    labels = {"library": library.name, "backend": library.backend, "rivals": library.rivals}
    return medians | labels | parameters


def median_row(rows):
    """Returns a failed result of pawl-bench if there is one, and otherwise the median result."""
    failures = [row for row in rows if "error" in row]
    return failures[0] if failures else sorted(rows, key=itemgetter("ops_s"))[len(rows) // 2]


def compare_libraries(session, libraries, callers, rtt_ms, tries, c_backends=()):
    """Lets the libraries take turns, so that a change in machine speed affects all of them.

    The C library takes a turn on each of `c_backends`. Each library warms its own server up.
    """
    trials = {session.warm_worker(library): [] for library in libraries}
    c_trials = {backend: [] for backend in c_backends}
    c_options = {"callers": callers, "rtt": f"{rtt_ms}ms", "tries": 1}
    services = {}
    progress(f"all libraries: {callers} callers, RTT {rtt_ms} ms")

    def run_c(backend, seconds):
        service = services[backend]
        return pawl_bench(backend, "threads", service=service, seconds=seconds, **c_options)

    with ExitStack() as connections:
        for worker in trials:
            connections.enter_context(worker.connected(rtt_ms))
            worker.run("cycle", callers, session.seconds / 2)
        for backend in c_backends:
            services[backend] = connections.enter_context(start_service(backend))
            run_c(backend, session.seconds / 2)

        for _ in range(tries):
            for worker, results in trials.items():
                results.append(worker.run("cycle", callers, session.seconds))
            for backend in reversed(c_backends):  # etcd's rival has had the last turn
                c_trials[backend].append(run_c(backend, session.seconds))

    yield from map(median_row, c_trials.values())
    for worker, results in trials.items():
        yield summarize(worker.library, results, callers=callers, rtt_ms=rtt_ms)


def peers(session):
    # The tables come last, when the JIT compilers have had the most time.
    for callers, rtt_ms in PLOT_POINTS + TABLE_POINTS:
        tries = session.tries if (callers, rtt_ms) in TABLE_POINTS else 1
        yield from compare_libraries(
            session, session.libraries, callers, rtt_ms, tries, session.backends()
        )


def compare_on_database(session, backend):
    libraries = sql_libraries(backend)
    for callers, rtt_ms in SQL_POINTS:
        yield from compare_libraries(session, libraries, callers, rtt_ms, session.tries)


def mysql(session):
    return compare_on_database(session, "mysql")


def leases(session):
    return compare_on_database(session, "postgresql-leases")


def scaling(session):
    for backend in BACKENDS:
        for scenario in ("threads", "async"):
            yield pawl_bench(
                backend,
                scenario,
                callers=256,
                rtt="2ms",
                tries=session.tries,
                seconds=session.seconds,
            )


def latency(session):
    for backend in BACKENDS:
        yield pawl_bench(
            backend, "threads", callers=1, rtt="5ms", tries=1, seconds=3 * session.seconds
        )


def loopback(session):
    for backend in ("file", *BACKENDS):
        yield pawl_bench(backend, "cycle", "--raw", tries=session.tries, seconds=session.seconds)


def contention(session):
    clients = 32
    seconds = 3 * session.seconds
    for backend in ("file", *BACKENDS):
        yield pawl_bench(backend, "relay", "--raw", clients=clients, tries=1, seconds=seconds)

    for library in session.libraries:
        worker = session.warm_worker(library)
        progress(f"{library.name}: {clients} contenders")
        with worker.connected(rtt_ms=0, clients=clients):
            worker.run("cycle", clients, 0.1)
            trial = worker.run("contend", clients, seconds)

        # A polling library needs long to serve its last waiters. Do not count that time.
        yield summarize(library, [trial], ops_s=trial["n"] / seconds)


def compare_semaphores(session, libraries, backend, slots, clients, tries):
    """Lets the C library and the others take turns, as compare_libraries does."""
    hold_ms, rtt_ms = 50, 2
    seconds = 10 * session.seconds
    callers = 2 * slots
    trials = {session.warm_worker(library): [] for library in libraries}
    c_trials = []
    c_options = {
        "slots": slots,
        "clients": clients,
        "callers": callers // clients,
        "hold": f"{hold_ms}ms",
        "rtt": f"{rtt_ms}ms",
        "tries": 1,
        "seconds": seconds,
    }

    for _ in range(tries):
        c_trials.append(pawl_bench(backend, "slots", **c_options))
        for worker, results in trials.items():
            with worker.connected(rtt_ms, clients):
                worker.run("cycle", clients, 0.1)
                trial = worker.run("slots", callers, seconds)

            # The callers that are still waiting at the end release their slots at once.
            ops_s = (trial["n"] - (callers - slots)) / seconds
            busy_percent = min(100, 100 * ops_s * hold_ms / 1000 / slots)
            results.append(trial | {"ops_s": ops_s, "busy_percent": busy_percent})

    yield median_row(c_trials)
    for worker, results in trials.items():
        yield summarize(worker.library, results, slots=slots, clients=clients)


def semaphore(session):
    peers = [library for library in session.libraries if library.name == "redis-semaphore"]
    for backend, slots, clients in SEMAPHORE_POINTS:
        libraries = peers if backend == "redis" else []
        tries = session.tries if clients == 128 else 1  # This point has a target.
        yield from compare_semaphores(session, libraries, backend, slots, clients, tries)


def burst(session):
    yield pawl_bench("redis", "many", locks=1000, rtt="5ms", tries=session.tries)

    # The libraries of the other languages need a connection for each request in flight.
    for library in session.libraries:
        if library.language == "node":
            progress(f"{library.name}: burst")
            with start_worker(library) as worker, worker.connected(rtt_ms=5):
                worker.run("cycle", 1000, session.seconds)
                trials = [worker.run("hold", 1000, 1) for _ in range(session.tries)]
            yield summarize(library, trials)


def memory(session):
    callers = 10
    locks = 1000 if session.quick else 10000
    yield pawl_bench("redis", "many", locks=locks, tries=1)

    for library in session.libraries:
        if library.backend != "redis":
            continue

        progress(f"{library.name}: memory")
        with start_worker(library) as worker, worker.connected(rtt_ms=0):
            worker.run("hold", callers, locks // callers // 2)
            before = worker.usage.memory_info().rss
            worker.run("hold", callers, locks // callers)
            growth = worker.usage.memory_info().rss - before
        yield summarize(library, [{"bytes_per_lock": growth / locks}])


def hold(session):
    def hold_on(backend):
        locks = 100000 if backend == "redis" else 10000
        return pawl_bench(
            backend,
            "hold",
            rtt="100ms",
            callers=64,
            tries=1,
            locks=20 if session.quick else locks,
            seconds=1 if session.quick else 120,
        )

    with ThreadPoolExecutor(len(BACKENDS)) as pool:
        runs = [pool.submit(hold_on, backend) for backend in BACKENDS]
        while wait(runs, timeout=15).not_done:
            progress("still holding")
    yield from (run.result() for run in runs)


SECTIONS = {
    section.__name__: section
    for section in (
        loopback,
        latency,
        scaling,
        peers,
        mysql,
        leases,
        contention,
        semaphore,
        burst,
        memory,
        hold,
        fence,
        targets,
    )
}
SECTIONS_WITH_WORKERS = {"peers", "mysql", "leases", "contention", "semaphore", "burst", "memory"}
