"""Checks pawl's guarantees under a random workload with random faults, on real servers.

Exit status: 0 no violation, 1 violation, 2 bad arguments, 125 no result, 128+n signal n.
"""

import argparse
import json
import random
import resource
import signal
import sys
import traceback
from unittest import SkipTest

from harness import process

from . import bank, previous, schedule, workload
from .deployments import DEPLOYMENTS, Replicated


def number(type, low, high):
    def parse(text):
        if not low <= type(text) <= high:
            raise argparse.ArgumentTypeError(f"must be from {low} to {high}, not {text}")
        return type(text)

    parse.__name__ = type.__name__
    return parse


def parse_arguments(words=None):
    parser = argparse.ArgumentParser("tests/scenarios/torture/run", description=__doc__)
    add = parser.add_argument
    add("backend", choices=DEPLOYMENTS, metavar="DEPLOYMENT", help="%(choices)s")
    add(
        "--workload",
        default="locks",
        choices=["locks", "slots", "readers", "sets", "tickets", "bank"],
        help="plain locks (default), semaphores, shared and exclusive holds, "
        "several names at once, tickets, or jobs under pawl run --seal",
    )
    add("--minutes", type=number(float, 0.1, 10000), default=1, help="the duration (default: 1)")
    add(
        "--seed",
        type=number(int, 0, 2**63 - 1),
        default=random.randrange(10**6),
        help="selects the faults (default: random)",
    )
    add(
        "--callers",
        type=number(int, 1, 128),
        metavar="N",
        help="workers in each of the six clients, half of them asynchronous (default: 1)",
    )
    add("--slots", type=number(int, 1, 1024), metavar="N", help="of each semaphore (default: 3)")
    add(
        "--hold",
        type=number(float, 0, 3600),
        metavar="SECONDS",
        help="add this to each hold; short holds can hide an overlap if waiters poll",
    )
    add("--rtt", type=number(float, 0, 10), metavar="SECONDS", help="add this round-trip time")
    add(
        "--fence",
        choices=["local", "service", "none"],
        help="fence the data in a SQLite file (default) or on the lock service, or not at all; "
        "the bank has a protected table unless this is none",
    )
    add(
        "--isolation",
        choices=["read-committed", "repeatable-read", "serializable"],
        help="of the bank's transactions (default: read-committed)",
    )
    add(
        "--previous",
        metavar="BUILD_DIR",
        help="start with that build of pawl, upgrade under load, and then run both versions; "
        "the fence is on the service by default, if that can keep one",
    )
    add(
        "--go",
        metavar="PROGRAM",
        help="run four of the six clients in this build of bindings/go/tests/remote",
    )
    add("--schedule", action="store_true", help="print the faults instead of running")
    add("--json", action="store_true", help="print the result as JSON")

    given = parser.parse_args(words)
    deployment, is_bank = DEPLOYMENTS[given.backend], given.workload == "bank"
    for refused, message in [
        (given.slots and given.workload != "slots", "--slots needs --workload slots"),
        (given.isolation and not is_bank, "--isolation needs --workload bank"),
        (given.rtt and not deployment.size, "--rtt needs a deployment with a network"),
        (
            given.workload == "readers" and not deployment.has_shared_mode,
            f"--workload readers needs shared locks, which {given.backend} lacks",
        ),
        (
            given.workload == "tickets" and not deployment.has_tickets,
            f"--workload tickets needs tickets, which {given.backend} lacks",
        ),
        (
            given.fence == "service" and not deployment.dialect,
            f"--fence service needs a store that keeps its fences, and {given.backend} is not one",
        ),
        (
            is_bank and (given.callers or given.hold or given.schedule or given.fence == "service"),
            "--callers, --hold, --schedule and --fence service do not apply to the bank",
        ),
        (is_bank and (given.previous or given.go), "--previous and --go do not apply to the bank"),
        (given.previous and given.go, "--previous cannot be combined with --go"),
        (is_bank and not deployment.size, "the bank needs a network: a file lock cannot expire"),
        (is_bank and issubclass(deployment, Replicated), "the bank has no failovers"),
    ]:
        if refused:
            parser.error(message)

    if given.previous and deployment.dialect:
        given.fence = given.fence or "service"
    fields = {
        name: value
        for name, value in vars(given).items()
        if value is not None and name not in ("minutes", "schedule", "json")
    }
    return workload.Options(seconds=60 * given.minutes, **fields), given


def print_result(result):
    for name, value in result.items():
        if isinstance(value, dict):
            value = ", ".join(f"{key} {count}" for key, count in value.items())
        for line in value if isinstance(value, list) else [value] * (value != ""):
            print(f"  {name:19} {line}")


def main():
    options, given = parse_arguments()
    title = f"torture {options.backend}, {given.minutes:g} minutes, seed {options.seed}"
    if given.schedule:
        faults = schedule.draw(DEPLOYMENTS[options.backend], options.seed, options.seconds)
        return print(title, *faults, sep="\n")

    for each in signal.SIGHUP, signal.SIGINT, signal.SIGTERM:  # Stop the servers on the way out.
        signal.signal(each, lambda received, _: sys.exit(128 + received))
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (min(most, 65536), most))
    process.forget_libpq_variables()

    print(title, file=sys.stderr if given.json else sys.stdout, flush=True)
    kind = bank if options.workload == "bank" else previous if options.previous else workload
    try:
        result = kind.torture(options)
    except SkipTest as missing:
        print(f"torture: {missing}", file=sys.stderr)
        return 125
    except Exception:
        traceback.print_exc()
        return 125

    violated = any(result["violations"].values())
    result["verdict"] = "violated" if violated else "ok"
    if given.json:
        print(json.dumps(vars(options) | result))
    else:
        print_result(result)
    return int(violated)


if __name__ == "__main__":
    sys.exit(main())
