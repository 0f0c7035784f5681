"""A torture run: six clients compete for locks and write, while faults hit them and the service."""

import collections
import contextlib
import dataclasses
import math
import os
import pickle
import sched
import signal
import socket
import sys
import threading
import time
from types import SimpleNamespace

from harness import libpawl, process
from harness.timing import PATIENCE, wait_until
from scenarios import history

from . import client, schedule
from .deployments import DEPLOYMENTS
from .schedule import CLIENTS, QUIET
from .stores import Store

RECOVERY = 3 * PATIENCE  # only detects a hang
LEAK_WAIT = 30


@dataclasses.dataclass
class Options:
    """See __main__.py. Durations are in seconds."""

    backend: str
    workload: str = "locks"
    seconds: float = 60
    seed: int = 1
    callers: int = 1
    slots: int = 3
    hold: float = 0
    rtt: float = 0
    fence: str = "local"
    isolation: str = "read-committed"
    previous: str = ""
    go: str = ""


class Journal:
    """Collects the messages of the clients in a thread."""

    def __init__(self, channel):
        self.counts = collections.Counter()
        self.clients = {}  # the name and pid of each running client, by index
        self.ends = {}  # when each client was killed, by name
        self.holds, self.writes, self.recovered = {}, [], set()
        self.adoptions = collections.Counter()  # by ticket
        self.last_failure = ""
        self._channel = channel
        self._thread = threading.Thread(target=self._read, daemon=True)
        self._thread.start()

    def _read(self):
        while message := self._channel.recv(65536):
            method, *arguments = pickle.loads(message)
            getattr(self, method)(*arguments)

    def close(self):
        """Process the messages that have been sent, and accept no more."""
        self._channel.shutdown(socket.SHUT_RD)
        self._thread.join()

    def start(self, index, name, pid):
        self.clients[index] = name, pid

    def crash(self, index, name):
        self.clients.pop(index, None)
        self.ends[name] = -math.inf  # It is unknown when the kernel released its locks.
        self.count("crashes", f"the client {name} crashed")

    def count(self, name, failure=None):
        self.counts[name] += 1
        self.last_failure = failure or self.last_failure

    def hold(self, holds):
        self.holds[holds[0].worker, holds[0].start] = holds

    def write(self, write):
        self.writes.append(write)

    def adopt(self, ticket):
        self.adoptions[ticket] += 1

    def recover(self, worker):
        self.recovered.add(worker)

    def events(self):
        """A paused worker can receive a lock that is already lost. That is not a hold."""
        for holds in self.holds.values():
            for hold in holds:
                hold.end = min(hold.end, self.ends.get(hold.worker.partition("/")[0], math.inf))
                if hold.end > hold.start:
                    yield hold
        yield from self.writes


class Run:
    """previous.py overrides some steps."""

    start_order = range(CLIENTS)

    def __init__(self, options):
        self.options = options
        self.recovery_file = process.temporary_directory() / "recovery"
        self.recovery_file.write_bytes(bytes(8))
        self.recovery = client.map_time(self.recovery_file)
        self.recovery.value = math.inf
        ours, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
        process.defer(ours.close)
        with theirs:
            self.hosts = self.start_hosts(theirs)

        self.deployment = self.deploy()
        self.paused = set()
        self.journal = Journal(ours)
        self.start_clients(ours)
        process.defer(self.stop_clients)
        self.await_clients()

    def start_hosts(self, channel):
        return [process.Child(client.host, channel, self.recovery_file) for _ in range(CLIENTS)]

    def deploy(self):
        return DEPLOYMENTS[self.options.backend]()

    def create_store(self, store):
        store.create()

    def await_clients(self, count=CLIENTS):
        wait_until(lambda: len(self.journal.clients) == count or self.journal.counts["crashes"])

    def amend(self, result):
        return result

    def start_clients(self, channel):
        """Network faults affect half of the clients."""
        options, deployment = self.options, self.deployment
        deployment.proxies = deployment.make_proxies(options.rtt)
        faulty = [proxy.ports[0] for proxy in deployment.proxies]
        reliable = deployment.ports
        if options.rtt:
            reliable = [proxy.ports[0] for proxy in deployment.make_proxies(options.rtt)]

        file, timeout = process.temporary_directory() / "data", 2 * deployment.ttl
        tickets = file.with_name("tickets")
        tickets.touch()

        def store_at(ports):
            if options.fence == "service":
                return Store(deployment.dialect, deployment.fence_port(ports), timeout)
            return Store("sqlite", file, timeout, fenced=options.fence != "none")

        self.create_store(store_at(deployment.ports))
        self.began = time.monotonic()
        for index in self.start_order:
            ports = faulty if index >= CLIENTS // 2 else reliable
            channel.send(
                pickle.dumps(
                    SimpleNamespace(
                        index=index,
                        options=options,
                        url=deployment.url_for_client(index, ports),
                        ttl=deployment.ttl,
                        store=store_at(ports),
                        tickets=tickets,
                        quiet_from=self.began + options.seconds - QUIET,
                    )
                )
            )

    def stop_clients(self):
        for name, _ in list(self.journal.clients.values()):
            self.journal.ends.setdefault(name, time.monotonic())
        for host in self.hosts:
            host.stop()

    # --- faults of a client; see deployments.py ---

    def pause(self, fault):
        _, pid = self.journal.clients.get(fault.index, (None, None))
        if pid and pid not in self.paused:
            self.paused.add(pid)
            process.pause(pid)
            yield fault.duration
            process.resume(pid)
            self.paused.remove(pid)

    def kill(self, fault):
        name, pid = self.journal.clients.pop(fault.index, (None, None))
        if pid:
            # End its holds first, because the kernel may release a lock as soon as it dies.
            self.journal.ends[name] = time.monotonic()
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
            yield 0

    # --- the phases ---

    def inject(self, faults):
        """Return when the time is up and all faults have ended."""
        timers, faults = sched.scheduler(), iter(faults)

        def schedule_next():
            # On a slow machine, overdue faults must not delay the repair of the earlier ones.
            if fault := next(faults, None):
                timers.enterabs(max(self.began + fault.at, time.monotonic()), 0, begin, [fault])

        def begin(fault):
            fault.began = time.monotonic()
            target = self if fault.kind in schedule.CLIENT_FAULTS else self.deployment
            if advance(fault, getattr(target, fault.kind)(fault)):
                self.deployment.injected.append(fault)
            schedule_next()

        def advance(fault, steps):
            for delay in steps:
                return timers.enter(delay, 0, advance, [fault, steps])
            fault.ended = min(fault.ended, time.monotonic())

        schedule_next()
        for elapsed in range(10, math.ceil(self.options.seconds), 10):
            timers.enterabs(self.began + elapsed, 0, self.print_progress, [elapsed])
        timers.enterabs(self.began + self.options.seconds, 0, lambda: None)

        while (delay := timers.run(blocking=False)) is not None:
            self.deployment.supervise()
            time.sleep(min(delay, 0.2))

    def print_progress(self, elapsed):
        counts = self.journal.counts
        print(
            f"{elapsed} s of {self.options.seconds:.0f}: {counts['grants']} grants, "
            f"{counts['lost']} lost, {len(self.journal.writes)} writes, "
            f"{counts['stale_refused']} rejected, {len(self.deployment.injected)} faults "
            f"(seed {self.options.seed})",
            file=sys.stderr,
        )

    def count_stuck_workers(self):
        """Each worker must now acquire and release a lock once more."""

        def stuck():
            return CLIENTS * self.options.callers - len(self.journal.recovered)

        self.recovery.value = now = time.monotonic()
        while stuck() and not self.journal.counts["crashes"] and time.monotonic() < now + RECOVERY:
            self.deployment.supervise()
            time.sleep(0.05)
        return stuck()

    def find_leaks(self):
        """Yield the locks that stay busy. Slot 0 is the queue of a semaphore."""
        slots = range(self.options.slots + 1) if self.options.workload == "slots" else [1]
        observer, wait = libpawl.Client(self.deployment.url, self.deployment.ttl), LEAK_WAIT
        for name in client.lock_names(self.options):
            for slot in slots:
                try:
                    observer.acquire(client.slot_name(name, slot), wait).abandon()
                except libpawl.Error as error:
                    wait = 0
                    yield f"leaked: {error}"


def torture(options, faults=None, kind=Run):
    """Return the counts of a run. `faults` replaces the schedule that the seed selects."""
    if faults is None:
        faults = schedule.draw(DEPLOYMENTS[options.backend], options.seed, options.seconds)

    with process.scope():
        run = kind(options)
        run.inject(faults)
        stuck = run.count_stuck_workers()
        leaks = list(run.find_leaks())
        run.deployment.finish()
        run.stop_clients()
        run.journal.close()

    journal, deployment = run.journal, run.deployment
    result = history.check(journal.events(), deployment.can_have_lost, deployment.can_be_outdated)
    found = result.counts
    summary = {
        "grants": journal.counts["grants"],
        **({"go_grants": journal.counts["go_grants"]} if options.go else {}),
        **{
            name: journal.counts[name] for name in ["lost", "busy", "unreachable", "invalid_ticket"]
        },
        "adoptions": journal.adoptions.total(),
        "accepted": len(journal.writes),
        **{name: journal.counts[name] for name in ["stale_refused", "indeterminate"]},
        "faults": collections.Counter(fault.kind for fault in deployment.injected),
        **deployment.counts,
        "overlaps_permitted": result.permitted_overlaps,
        "most_holders": result.most_holders,
        "concurrent_readers": result.concurrent_readers,
        "last_failure": journal.last_failure,
        "violations": {
            "overlaps": found["overlap"] + found["shared_overlap"] + found["over_limit"],
            "token_regressions": found["token_fell"] + found["token_repeated"],
            "stale_accepted": found["stale_write"],
            # An asynchronous failover can undo an adoption.
            "tickets_reused": 0
            if deployment.counts.get("failovers")
            else journal.adoptions.total() - len(journal.adoptions),
            "stuck": stuck,
            "leaked": len(leaks),
            "crashes": journal.counts["crashes"],
        },
        "examples": [str(each) for each in result.violations[:10]] + leaks[:3],
    }
    return run.amend(summary)
