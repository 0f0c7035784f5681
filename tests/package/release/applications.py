#!/usr/bin/env python3
"""Usage: applications.py BUILD_DIR [ARTIFACT...]

Installs each application of examples/ with its artifact from dist/, and pauses one of two workers
beyond its lease under load. BUILD_DIR has pawl.

An application moves money from a bank into an account. This program is the bank, so it knows when
a worker is between its read and its write. A worker gets LOCK_URL, DATABASE_URL, BANK_URL and PORT.
It runs this job for each POST to /accounts/1/collect, or on a schedule:

1. Acquire the lock "account:1", with a lease of 2 s.
2. In one transaction, fence and read the balance.
3. GET BANK_URL, whose body is an amount.
4. In another transaction, fence and write the sum, even if the lock is known to be lost.
5. Print "credited AMOUNT", or "refused AMOUNT: ERROR" if the token is stale.
"""

import contextlib
import http.client
import http.server
import os
import re
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time
from pathlib import Path
from typing import NamedTuple
from urllib.parse import urlsplit

ROOT = Path(__file__).resolve().parents[3]
TIMEOUT = 120  # seconds; only detects a hang


class Application(NamedTuple):
    directory: str  # in examples/
    install: str  # runs in a copy of the directory, with $PAWL (the clone) and $VERSION
    start: str  # runs there for each worker
    loss: str  # matches the record that pawl logs for the loss


APPLICATIONS = {
    "python": Application(
        directory="django",
        install="""python3 -m venv venv
                   venv/bin/pip install --quiet --no-index --find-links "$PAWL/dist" pawl-lock
                   venv/bin/pip install --quiet -r requirements.txt""",
        start="""venv/bin/celery -A bank worker --concurrency 1 --hostname "$PORT" &
                 venv/bin/gunicorn --preload --no-control-socket -b "127.0.0.1:$PORT" bank.wsgi""",
        loss=r'WARNING.* lock "account:1": the lock was lost',
    ),
    "node": Application(
        directory="express",
        install="npm install --no-audit --no-fund --prefer-offline "
        '"$PAWL/dist/pawl-lock-$VERSION.tgz"',
        start="node server.js",
        loss=r'^pawl: lock "account:1": .*was lost',
    ),
    "go": Application(
        directory="go",
        install="""tar -xf "$PAWL/dist/pawl-go-$VERSION.tar.gz" \
                       --one-top-level=pawl --strip-components=1
                   go mod tidy
                   go build -buildvcs=false -o app""",
        start="./app",
        loss=r"WARN .*lost.* name=account:1",
    ),
    "java": Application(
        directory="spring",
        install="""maven() { mvn -B -q -Dmaven.repo.local="$PWD/repository" "$@"; }
                   maven install:install-file -Dfile="$PAWL/dist/pawl-$VERSION.jar" \
                       -DpomFile="$PAWL/dist/pawl-$VERSION.pom"
                   maven package""",
        start="java -XX:TieredStopAtLevel=1 -jar target/shop-1.jar",
        loss=r'WARN .* pawl +: lock "account:1": the lock was lost',
    ),
}

# Protects the state of the bank and the workers, and signals each change.
changed = threading.Condition()


def in_background(function):
    threading.Thread(target=function, daemon=True).start()


class Bank(http.server.ThreadingHTTPServer):
    """Replies to the Nth request with the amount N."""

    def __init__(self):
        super().__init__(("127.0.0.1", 0), BankRequest)
        self.callers = {}  # the worker's index for each amount
        self.withholds = lambda amount: False
        in_background(self.serve_forever)


class BankRequest(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        bank = self.server
        with changed:
            amount = len(bank.callers) + 1
            bank.callers[amount] = int(self.path[1:])
            changed.notify_all()
            changed.wait_for(lambda: not bank.withholds(amount))

        self.send_response(200)
        self.send_header("Content-Type", "text/plain")
        self.send_header("Content-Length", str(len(str(amount))))
        self.end_headers()
        self.wfile.write(str(amount).encode())

    def log_message(self, *_):
        pass


class Worker:
    """A process group of the application, with its load and its output."""

    def __init__(self, command, directory, bank_url):
        with socket.create_server(("127.0.0.1", 0)) as unused:
            self.port = unused.getsockname()[1]
        self.lines, self.credited, self.refused, self.ended = [], [], {}, False
        self.process = subprocess.Popen(
            ["bash", "-ec", command],
            cwd=directory,
            start_new_session=True,
            env=dict(os.environ, BANK_URL=bank_url, PORT=str(self.port)),
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            errors="replace",
        )
        for task in [self.read_output] + 4 * [self.send_load]:
            in_background(task)

    def read_output(self):
        for line in self.process.stdout:
            with changed:
                self.lines.append(line)
                if match := re.search(r"\bcredited (\d+)", line):
                    self.credited.append(int(match[1]))
                elif match := re.search(r"\brefused (\d+): (.*)", line):
                    self.refused[int(match[1])] = match[2]
                changed.notify_all()
        with changed:
            self.ended = True
            changed.notify_all()

    def send_load(self):
        while not self.ended:
            connection = http.client.HTTPConnection("127.0.0.1", self.port)
            with (
                contextlib.closing(connection),
                contextlib.suppress(OSError, http.client.HTTPException),
            ):
                connection.request("POST", "/accounts/1/collect")
                connection.getresponse().read()
            time.sleep(0.05)  # limits the rate

    def signal(self, number):
        with contextlib.suppress(ProcessLookupError):
            os.killpg(self.process.pid, number)


def pause_a_worker(application, bank, workers):
    """Runs with `changed` held, so the state changes only during a wait."""

    def wait_until(description, condition):
        changed.notify_all()
        changed.wait_for(lambda: condition() or any(w.ended for w in workers), TIMEOUT)
        assert condition(), f"expected that {description}"

    def outcomes():
        return sorted(amount for w in workers for amount in [*w.credited, *w.refused])

    wait_until("both workers credit", lambda: all(len(w.credited) >= 25 for w in workers))

    stale = len(bank.callers) + 1
    bank.withholds = lambda amount: amount == stale
    wait_until("a worker calls the bank", lambda: stale in bank.callers)
    paused, other = workers[bank.callers[stale]], workers[1 - bank.callers[stale]]
    paused.signal(signal.SIGSTOP)

    # The paused worker has fenced, so only a later holder can credit a later amount.
    wait_until("the other worker takes over", lambda: max(other.credited) > stale)
    paused.signal(signal.SIGCONT)
    bank.withholds = lambda amount: False

    wait_until("the paused worker attempts its write", lambda: stale in outcomes())
    assert "stale token" in paused.refused.get(stale, ""), f"the write of {stale} was not refused"
    wait_until(
        "the loss is logged", lambda: any(re.search(application.loss, x) for x in paused.lines)
    )
    wait_until("the paused worker credits again", lambda: max(paused.credited) > stale)

    # Without further replies, the balance stops changing.
    last = len(bank.callers)
    bank.withholds = lambda amount: amount > last
    wait_until("each amount has one outcome", lambda: outcomes() == list(range(1, last + 1)))
    credited = [amount for w in workers for amount in w.credited]
    balance = int(sql("SELECT balance FROM accounts"))
    assert balance == sum(credited), f"the balance is {balance}, but {sum(credited)} was credited"

    print(next(line for line in paused.lines if re.search(application.loss, line)), end="")
    print(f"refused {stale}: {paused.refused[stale]}")
    print(f"the balance of {balance} is the sum of all {len(credited)} credits")


def sql(statements):
    return subprocess.check_output(["psql", "-qXAt", os.environ["DATABASE_URL"], "-c", statements])


def test(application, directory):
    shutil.copytree(ROOT / "examples" / application.directory, directory, dirs_exist_ok=True)
    subprocess.run(["bash", "-ec", application.install], cwd=directory, check=True)
    sql(
        "CREATE TABLE accounts (id bigint PRIMARY KEY, balance bigint NOT NULL);"
        "INSERT INTO accounts VALUES (1, 0)"
    )

    bank, workers = Bank(), []
    try:
        for index in range(2):
            bank_url = f"http://127.0.0.1:{bank.server_port}/{index}"
            workers.append(Worker(application.start, directory, bank_url))
        with changed:
            pause_a_worker(application, bank, workers)
    except AssertionError:
        for index, worker in enumerate(workers):
            print(f"--- worker {index}\n", *worker.lines[-15:], sep="", end="", flush=True)
        raise
    finally:
        for worker in workers:
            worker.signal(signal.SIGKILL)
            worker.process.wait()


def main(build_dir, *artifacts):
    if artifacts[:1] != ("--with-servers",):
        for artifact in artifacts or APPLICATIONS:
            if status := subprocess.call(
                [
                    ROOT / "tests/harness/with-servers",
                    "redis",
                    "postgresql",
                    "--",
                    sys.executable,
                    __file__,
                    build_dir,
                    "--with-servers",
                    artifact,
                ]
            ):
                sys.exit(status)
        return

    database = os.environ["PAWL_TEST_POSTGRESQL"] + "?sslmode=disable"
    subprocess.run(
        [f"{build_dir}/cli/pawl", "init", database], check=True, stdout=subprocess.DEVNULL
    )
    parts = urlsplit(database)
    os.environ.update(
        PAWL=str(ROOT),
        VERSION=re.search(r"version: '(.+?)'", (ROOT / "meson.build").read_text())[1],
        LOCK_URL=os.environ["PAWL_TEST_REDIS"],
        DATABASE_URL=database,
        PGHOST=parts.hostname,
        PGPORT=str(parts.port),
        PGUSER=parts.username,
        PGDATABASE=parts.path[1:],
    )

    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))  # so that the workers are killed
    with tempfile.TemporaryDirectory() as directory:
        test(APPLICATIONS[artifacts[1]], directory)


if __name__ == "__main__":
    if len(sys.argv) < 2:
        sys.exit(__doc__)
    main(*sys.argv[1:])
