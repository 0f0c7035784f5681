"""Four languages under Wine contend with the command on Linux, and are killed while they hold."""

import collections
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from harness.process import PAWL
from harness.servers import BACKENDS
from windows.wine import Worker, windows_path

LANGUAGES = "c", "python", "node", "java"
GRANTS = 60  # for each contender


class Referee:
    def __init__(self):
        self.mutex = threading.Lock()
        self.inside = None
        self.last = 0
        self.grants = collections.Counter()
        self.violations = []

    def visit(self, who, token):
        with self.mutex:
            if self.inside or token <= self.last:
                self.violations.append((who, token, self.inside, self.last))
            self.inside, self.last = who, token
            self.grants[who] += 1
        time.sleep(0.005)
        self.inside = None

    def is_over(self, contenders):
        return all(self.grants[who] >= GRANTS for who in contenders)


def race(url, name_of):
    """Return the referee. Each language has a spare worker, because its first one is killed."""
    referee = Referee()
    contenders = LANGUAGES + ("linux",) * (not url.startswith("file:"))
    workers = {who: [Worker(url, who), Worker(url, who)] for who in LANGUAGES}
    failed = threading.Event()

    def on_windows(who):
        worker = workers[who][-1]
        referee.visit(who, int(worker("acquire", name_of(who))))
        if referee.grants[who] == GRANTS // 2:
            workers[who].pop().kill()
        else:
            worker("release")

    def on_linux(who):
        job = "sh", "-c", "echo $PAWL_TOKEN; cat"
        command = [PAWL, "run", "-u", url, name_of(who), "--", *job]
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
            referee.visit(who, int(process.stdout.readline()))
        assert process.returncode == 0

    def contend(who):
        try:
            while not referee.is_over(contenders) and not failed.is_set():
                (on_linux if who == "linux" else on_windows)(who)
        except BaseException:
            failed.set()
            raise

    with ThreadPoolExecutor(len(contenders)) as threads:
        list(threads.map(contend, contenders))
    return referee


@pytest.mark.backends("file", *(name for name in BACKENDS if name not in ("file", "mysql")))
def test_holders_never_overlap_and_tokens_rise(backend, service):
    url = service.url
    if backend == "file":
        url = "file:" + windows_path(url.removeprefix("file:"))
    if backend == "kubernetes":  # One URL must name its files on both systems.
        url = service.url.replace("=/", "=" + "../" * 20)

    referee = race(url, lambda who: "race")
    print(backend, dict(referee.grants))
    assert not referee.violations


def test_referee_notices_separate_locks():
    assert race("file:.", lambda who: who).violations
