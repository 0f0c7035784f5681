#!/usr/bin/env python3
"""Runs a job once per day, even if every machine starts it.

    scheduled_job.py LOCKS GUARD DAY

The lock prevents overlapping runs. A guarded record of the last completed day prevents a second
run, and a stale holder cannot overwrite that record.
"""
import json
import os
import subprocess
import sys

PAWL = os.environ.get("PAWL", "pawl")


class Lock:
    """Holds a lock through `pawl hold`, which releases it when its stdin is closed."""

    def __init__(self, url, name):
        self.process = subprocess.Popen([PAWL, "hold", "-u", url, name], stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        for line in self.process.stdout:
            event = json.loads(line)
            if event["event"] == "held":
                self.name, self.token = name, event["token"]  # The token is a string.
                return
        raise SystemExit(f"cannot acquire {name}: pawl hold exited with {self.process.wait()}")

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.process.stdin.close()
        self.process.stdout.read()
        if self.process.wait():  # the lock was lost
            raise SystemExit(self.process.returncode)


def guard(subcommand, url, resource, lock=None, data=None):
    args = [PAWL, "guard", subcommand, url, resource]
    if lock:
        args += ["--lock", lock.name, "--token", lock.token, "--by", "scheduled_job.py"]
    result = subprocess.run(args, input=data, stdout=subprocess.PIPE, text=True)
    if result.returncode:  # pawl has printed the reason; a failed read is not an empty record
        raise SystemExit(result.returncode)
    return result.stdout


def main(locks, url, day):
    with Lock(locks, "daily-report") as lock:
        guard("seal", url, "daily-report", lock)
        last = guard("get", url, "daily-report").strip()
        if last >= day:  # ISO dates sort correctly as strings.
            print("already done for", last)
            return
        print("report for", day)
        guard("put", url, "daily-report", lock, day)


if __name__ == "__main__":
    if len(sys.argv) != 4:
        raise SystemExit(__doc__)
    main(*sys.argv[1:])
