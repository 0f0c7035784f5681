"""The bank workload: an end-to-end test of `pawl run --seal` and a protected table.

Jobs move money from customers to merchants in PostgreSQL. A job caches the merchants' balances, so
only the lock keeps the total constant. Two emulated hosts take turns. In each round one holds the
lock and suffers a fault, and the other takes over.
"""

import collections
import contextlib
import itertools
import os
import random
import signal
import sys
import time
from pathlib import Path

from harness import process, servers
from harness.command import pawl
from harness.timing import wait_until

from . import bank_job
from .deployments import DEPLOYMENTS

FAULTS = "pause", "terminate", "kill", "partition", "restore"
OPENING_BALANCE = 1_000_000
TRANSFERS_PER_TURN = 50
TRANSFERS_AFTER_PAUSE = 100


def has_exited(pid):
    """An orphan can remain a zombie in a container."""
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(") ")[2][0] == "Z"
    except (FileNotFoundError, ProcessLookupError):
        return True


class Host:
    """Runs `pawl run` and its job, and reaches the lock service through proxies of its own."""

    def __init__(self, bank, index):
        self.bank, self.index, self.job = bank, index, bank.statuses[index]
        self.pawl, self.proxies = None, []
        process.defer(self.send_to_all, signal.SIGKILL)

    def start(self):
        bank, options = self.bank, self.bank.options
        self.proxies = bank.deployment.make_proxies(options.rtt)
        url = bank.deployment.url_at([proxy.ports[0] for proxy in self.proxies])
        self.pawl = process.background(
            process.PAWL,
            "run",
            "--url",
            url,
            "--ttl",
            f"{1000 * bank.deployment.ttl:.0f}ms",
            *["--seal", bank.database.url] * bank.fenced,
            "bank",
            "--",
            sys.executable,
            "-I",
            bank_job.__file__,
            bank.directory / "statuses",
            self.index,
            bank.database.url.replace("postgres@", "teller@"),
            options.isolation,
            *["fenced"] * bank.fenced,
            stdout=bank.log,
            stderr=bank.log,
        )

    @property
    def pids(self):
        pids = [self.pawl and self.pawl.pid, self.job.supervisor_pid, self.job.pid]
        return [pid for pid in pids if pid]

    def send_to_all(self, number):
        for pid in self.pids:
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, number)

    def stop(self):
        self.send_to_all(signal.SIGCONT)
        if self.pawl:
            self.pawl.terminate()
        for proxy in self.proxies:
            proxy.frozen = False
        wait_until(lambda: all(map(has_exited, self.pids)))
        for proxy in self.proxies:
            proxy.stop()
        self.pawl = None
        self.job.pid = self.job.supervisor_pid = self.job.attempts = 0

    def await_turn(self):
        """Wait until the job has worked for a while.

        Restart `pawl run` if it exits, as a service manager would. On a slow machine, a short lease
        can expire without an injected fault.
        """

        def has_worked():
            if not self.pawl or self.pawl.poll() is not None:
                self.stop()
                self.start()
            return self.job.attempts >= TRANSFERS_PER_TURN

        wait_until(has_worked)

    def partition(self):
        """The lock service sees the connections close, and the host sees nothing.

        The job can still reach the database.
        """
        for proxy in self.proxies:
            proxy.frozen = True
            proxy.half_open()

    def resume_job(self):
        """The worst order after a pause: the job runs before pawl's processes can stop it."""
        goal = self.job.attempts + TRANSFERS_AFTER_PAUSE
        process.resume(self.job.pid)
        wait_until(lambda: self.job.attempts >= goal or has_exited(self.job.pid))


class Bank:
    def __init__(self, options):
        self.options, self.fenced = options, options.fence != "none"
        self.directory = process.temporary_directory()
        self.statuses = bank_job.map_statuses(self.directory / "statuses")
        self.log = open(self.directory / "log", "a")
        process.defer(self.log.close)

        self.deployment = DEPLOYMENTS[options.backend]()
        shares_server = options.backend == "postgresql"
        self.database = self.deployment.servers[0] if shares_server else servers.PostgreSQL()
        self.database(f"""
            CREATE TABLE account (id int PRIMARY KEY, balance bigint NOT NULL);
            INSERT INTO account
                SELECT generate_series(0, {bank_job.ACCOUNTS - 1}), {OPENING_BALANCE};
            CREATE ROLE teller LOGIN;
            GRANT SELECT, UPDATE ON account TO teller""")
        pawl("init", self.database.url)
        if self.fenced:
            self.database("SELECT pawl.protect('account', 'bank'), pawl.grant_fence('teller')")
        self.hosts = [Host(self, index) for index in range(bank_job.HOSTS)]

    def play_round(self, fault, holder, successor):
        paused = fault in ("pause", "restore")
        holder.await_turn()
        successor.start()

        if paused:
            holder.send_to_all(signal.SIGSTOP)
        if paused or fault == "partition":
            holder.partition()
        if fault in ("terminate", "kill"):
            holder.pawl.send_signal(signal.SIGTERM if fault == "terminate" else signal.SIGKILL)
        successor.await_turn()

        # The stale job writes first after the restore. Only the restored fence can reject it.
        if fault == "restore":
            successor.stop()
            self.restore_into_new_cluster()
        if paused:
            holder.resume_job()
        holder.stop()

    def restore_into_new_cluster(self):
        database, dump = self.database, self.directory / "dump"
        process.run(database.program("pg_dump"), "-Fc", "-f", dump, database.url)
        database.kill()
        database.erase()
        database.start()
        database("CREATE ROLE teller LOGIN")
        process.run(database.program("pg_restore"), "-d", database.url, dump)

    def play(self):
        """Inject each fault once, however long that takes, and then random ones."""
        draw, began, faults = random.Random(self.options.seed), time.monotonic(), []
        next_progress = 10
        for holder, successor in itertools.cycle([self.hosts, self.hosts[::-1]]):
            faults.append(FAULTS[len(faults)] if len(faults) < len(FAULTS) else draw.choice(FAULTS))
            self.play_round(faults[-1], holder, successor)

            # One more round shows that the lock works after the restore.
            elapsed = time.monotonic() - began
            if len(faults) > len(FAULTS) and elapsed > self.options.seconds:
                successor.stop()
                return collections.Counter(faults)
            if elapsed > next_progress:
                next_progress = elapsed + 10
                print(
                    f"{elapsed:.0f} s of {self.options.seconds:.0f}: {len(faults)} faults, "
                    f"{self.total('accepted')} transfers",
                    file=sys.stderr,
                )

    def total(self, counter):
        return sum(getattr(status, counter) for status in self.statuses)


def torture(options):
    """Return the counts of a run, as workload.torture does."""
    with process.scope():
        bank = Bank(options)
        try:
            faults = bank.play()
        except AssertionError:
            print((bank.directory / "log").read_text()[-2000:], file=sys.stderr)
            raise
        money = int(bank.database("SELECT sum(balance) FROM account"))

    return {
        "accepted": bank.total("accepted"),
        "stale_refused": bank.total("stale_refused"),
        "faults": faults,
        "violations": {
            "money_lost": bank_job.ACCOUNTS * OPENING_BALANCE - money,
            "stale_accepted": bank.total("stale_accepted"),
            "token_regressions": bank.total("token_regressions"),
        },
    }
