"""A torture run with two versions of pawl. docs/internals/testing.md describes its phases."""

import collections
import contextlib
import copy
import multiprocessing
import os
import pickle
import socket
import sys
import time
from pathlib import Path

from harness import libpawl, process
from harness.timing import let_pass, wait_until
from scenarios.history import Hold

from . import client, deployments, stores, workload
from .schedule import CLIENTS

# Each version gets clients with and without network faults, and with odd and even indexes.
PREVIOUS, CURRENT = (0, 3, 5), (1, 2, 4)
WARM_UP = 2


def start_with(build, function, *arguments):
    """Call a function in a new interpreter, because a process can have only one libpawl."""
    script = "import pickle, sys; f, *a = pickle.loads(bytes.fromhex(sys.argv[1])); f(*a)"
    command = [sys.executable, "-B", "-c", script, pickle.dumps([function, *arguments]).hex()]
    environment = os.environ | {"PAWL_BUILD": build, "PYTHONPATH": str(process.SOURCE / "tests")}
    return process.Child(os.execve, sys.executable, command, environment)


def host(descriptor, recovery_file):
    with process.scope():
        client.host(socket.socket(fileno=descriptor), recovery_file)


def probe(url, ttl, store, path):
    """Hold one lock and cycle another. Log the start, the end and the failure of each cycle."""
    with process.scope(), open(path, "w", buffering=1) as log:
        locks = libpawl.Client(url, ttl)
        held = locks.acquire("probe-held")
        while True:
            start, failure = time.monotonic(), ""
            try:
                with contextlib.ExitStack() as stack:
                    lock = locks.acquire("probe")
                    stack.callback(lock.release)
                    store.write("probe", lock.token)
            except (libpawl.Error, *stores.ERRORS) as error:
                failure = repr(error)
            if held and not held.held:
                held, failure = None, "lost"
            print(start, time.monotonic(), failure, sep="\t", file=log)
            let_pass(0.005)


class TwoVersions(workload.Run):
    start_order = PREVIOUS + CURRENT

    def start_hosts(self, channel):
        """The current hosts read the shared channel late, so they get the last settings."""
        self.upgraded = multiprocessing.Event()

        def host_after_upgrade():
            self.upgraded.wait()
            client.host(channel, self.recovery_file)

        channel.set_inheritable(True)
        return [
            self.start_previous(host, channel.fileno(), self.recovery_file) for _ in PREVIOUS
        ] + [process.Child(host_after_upgrade) for _ in CURRENT]

    def start_previous(self, function, *arguments):
        return start_with(self.options.previous, function, *arguments)

    def deploy(self):
        deployment = deployments.DEPLOYMENTS[self.options.backend](init=False)
        if deployment.needs_init:
            assert self.start_previous(deployments.initialize, deployment.url).succeeds()
        return deployment

    def create_store(self, store):
        self.store = store
        assert self.start_previous(store.create).succeeds()

    def await_clients(self):
        super().await_clients(len(PREVIOUS))
        for index in PREVIOUS:
            maps = Path(f"/proc/{self.journal.clients[index][1]}/maps").read_text()
            assert f"{process.BUILD}/src/" not in maps, "a client has loaded the wrong version"
        self.upgrade()
        self.upgraded.set()
        super().await_clients(CLIENTS)

    def upgrade(self):
        deployment, counts = self.deployment, self.journal.counts
        log = process.temporary_directory() / "cycles"
        log.touch()

        def cycles():
            lines = (line.split("\t") for line in log.read_text().split("\n")[:-1])
            return [(float(start), float(end), failure) for start, end, failure in lines]

        prober = self.start_previous(probe, deployment.url, deployment.ttl, self.store, log)
        wait_until(lambda: cycles() and counts["grants"])
        let_pass(WARM_UP)

        before, began = counts.copy(), time.monotonic()
        process.run(process.PAWL, "init", deployment.url)
        copy.copy(self.store).install()
        ended = time.monotonic()

        # A renewal that the upgrade has blocked shows as a loss within one TTL.
        wait_until(lambda: cycles()[-1][0] > ended + deployment.ttl)
        prober.stop()
        during, measured = counts - before, cycles()[1:]  # The first cycle connects.
        self.failures = [failure for _, end, failure in measured if failure and end > began]

        def longest_ms(since, until):
            durations = [end - start for start, end, _ in measured if end > since and start < until]
            return round(1000 * max(durations, default=0))

        self.measurements = {
            "upgrade_ms": round(1000 * (ended - began)),
            "longest_cycle_ms": {
                "before": longest_ms(0, began),
                "during": longest_ms(began, ended),
            },
        }
        self.lost = during["lost"] + self.failures.count("lost")

        # A worker's timeout can be shorter than a permitted stall, so only its writes count.
        self.errors = during["indeterminate"] + len(self.failures) - self.failures.count("lost")
        self.joined = time.monotonic()

    def inject(self, faults):
        super().inject(fault for fault in faults if self.began + fault.at > self.joined)

    def amend(self, result):
        grants = collections.Counter(previous=0, current=0)
        for event in self.journal.events():
            if isinstance(event, Hold) and event.start > self.joined:
                index = int(event.worker.partition(".")[0].removeprefix("w"))
                grants["previous" if index in PREVIOUS else "current"] += 1

        result["violations"] |= {
            "lost_in_upgrade": self.lost,
            "errors_in_upgrade": self.errors,
            "versions_without_grant": list(grants.values()).count(0),
        }
        result["examples"] += [f"in the upgrade: {each}" for each in self.failures[:3]]
        return {"grants_by_version": grants, **self.measurements, **result}


def torture(options):
    return workload.torture(options, kind=TwoVersions)
