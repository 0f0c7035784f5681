"""Checks on a real Windows machine what Wine cannot show. See docs/windows.md.

Usage: python check_machine.py [--no-sleep] [URL...]

Needs the package pawl-lock. Each URL is a server to lock on. Include one with TLS and a public
certificate. The exit status is 1 if a check fails.
"""

import datetime
import os
import platform
import socket
import subprocess
import sys
import tempfile
import time

import pawl

HOLD = """
import pawl, sys
with pawl.Client(sys.argv[1]) as locks, locks.lock("n") as lock:
    print(lock.token, flush=True)
    input()
"""


def clock_counts_sleep():
    """A fixed lease shows pawl's clock. The wall clock is set again when the machine wakes up."""
    with pawl.Client("mem:") as locks, locks.lock("n", ttl=86400, fixed=True) as lock:
        remaining, start = lock.remaining, time.time()
        input("Put the machine to sleep for two minutes, wake it up, and press Enter. ")
        counted, passed = remaining - lock.remaining, time.time() - start
    assert passed > 60, "too little time has passed; try again"
    assert counted > passed - 5, f"the clock counted only {counted:.0f} s of {passed:.0f} s"
    return f"{counted:.0f} s of {passed:.0f} s; also try hibernation"


def killed_holder_frees_its_lock():
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as directory:
        url, pipe = f"file:{directory}", subprocess.PIPE
        holder = subprocess.Popen([sys.executable, "-c", HOLD, url], stdin=pipe, stdout=pipe)
        token = int(holder.stdout.readline())
        with pawl.Client(url) as locks:
            (entry,) = locks.inspect("n")
            start = time.monotonic()
            os.kill(entry.pid, 9)  # In a virtual environment, `holder` is only a launcher.
            with locks.lock("n", timeout=60) as lock:
                assert lock.token > token, "the token has fallen"
        holder.wait()
    return f"after {time.monotonic() - start:.2f} s"


def default_directory_works():
    """Cut the power just after one run. The next run must show a higher token."""
    with pawl.Client("file:") as locks:
        start = time.monotonic()
        for _ in range(200):
            with locks.lock("pawl-check") as lock:
                pass
    return f"{(time.monotonic() - start) * 5:.1f} ms for each lock; the last token is {lock.token}"


def outage_is_reported():
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        start = time.monotonic()
        try:
            pawl.Client(f"redis://127.0.0.1:{unused.getsockname()[1]}").connect()
        except pawl.Unreachable as error:
            return f"after {time.monotonic() - start:.1f} s: {error}"
    raise AssertionError("a closed port accepted the connection")


def periods_follow_the_system_zone():
    with pawl.Client("mem:") as locks:
        period = locks.once("n", 1, lambda lock, period_id: period_id).value
    offset = datetime.datetime.fromisoformat(period.replace("Z", "+00:00")).utcoffset()
    assert offset == datetime.datetime.now().astimezone().utcoffset(), period
    return period


def locks_on(url):
    with pawl.Client(url) as locks, locks.lock("pawl-check", timeout=60):
        return url.partition(":")[0]


def passes(check, *arguments):
    name = check.__name__.replace("_", " ")
    try:
        print(f"ok      {name}: {check(*arguments)}")
        return True
    except Exception as error:
        print(f"FAILED  {name}: {error!r}")
        return False


def main():
    print(platform.platform(), "with Python", platform.python_version())
    checks = [
        killed_holder_frees_its_lock,
        default_directory_works,
        outage_is_reported,
        periods_follow_the_system_zone,
    ]
    if "--no-sleep" not in sys.argv:
        checks.append(clock_counts_sleep)
    results = [passes(check) for check in checks]
    results += [passes(locks_on, url) for url in sys.argv[1:] if url != "--no-sleep"]
    return not all(results)


if __name__ == "__main__":
    sys.exit(main())
