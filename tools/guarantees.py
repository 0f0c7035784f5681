#!/usr/bin/python3
"""Usage: guarantees.py PASSED...

Prints each guarantee of docs/guarantees.md for which no test has passed, and "N passed, N failed".

A test names its guarantees in a comment above it. Each PASSED file lists the tests of one run that
passed; tests/harness/summary.py writes it. A test that runs on several backends counts for the
guarantee of one backend only if it has passed there. A guarantee all-N or set-N needs a pass on
every backend, unless the tables below say why it does not.
"""

import json
import re
import sys
from pathlib import Path

SOURCE = Path(__file__).resolve().parents[1]
BACKENDS = {
    "file": "file",
    "redis": "redis",
    "redlock": "redlock",
    "pg": "postgresql",
    "mysql": "mysql",
    "etcd": "etcd",
    "k8s": "kubernetes",
}

# The backends to which a shared guarantee does not apply.
EXEMPT = {
    "all-2": {"file"},  # has no outages
    "all-4": {"redlock", "mysql", "kubernetes"},  # have no queue
    "all-7": {"file"},  # has no connection
    "all-15": {"file", "etcd", "mysql", "kubernetes"},  # have their own guarantees about turns
    "set-6": {"file", "postgresql", "mysql", "kubernetes"},  # send no retry time
    "set-9": {"file", "postgresql", "redlock"},  # have no tickets
    "set-11": {"file", "postgresql", "redlock"},
}

# One pass is enough for these. The first are rules of the core, which the simulation tests in
# virtual time. The tests of the others go through several servers, but report no backend.
SIMULATED = {"all-3", "all-5", "all-8", "set-2"}
UNATTRIBUTED = {"all-13", "all-14"}

# The comment, and the name of the next function, bats test or row of a table.
TAG = re.compile(
    r"(?:#|/\*) Guarantees:([^\n]*).*?"
    r'^\s*(?:(?:def|static void|void) (\w+)|(?:@test |\{)?"([^"]+)"(?: \{|,))',
    re.M | re.S,
)
PYTHON_TAG = re.compile(r"# Guarantees:([^\n]*).*?def (test_\w+)()", re.S)


def tests_by_guarantee():
    tests = {}
    for path in (SOURCE / "tests").rglob("*"):
        if path.suffix in (".c", ".bats", ".py"):
            pattern = PYTHON_TAG if path.suffix == ".py" else TAG
            for ids, function, title in pattern.findall(path.read_text()):
                for id in re.findall(r"\w+-\d+", ids):
                    tests.setdefault(id, set()).add(function or title)
    return tests


def missing_backends(id, passed_on):
    """`passed_on` contains None for a test that names no backend."""
    kind = id.partition("-")[0]
    if kind in ("all", "set") and id not in SIMULATED | UNATTRIBUTED:
        return set(BACKENDS.values()) - EXEMPT.get(id, set()) - passed_on
    if kind in BACKENDS and None not in passed_on:
        return {BACKENDS[kind]} - passed_on
    return set() if passed_on else {"any backend"}


passed = {
    tuple(test)
    for path in map(Path, sys.argv[1:])
    if path.exists()
    for test in json.loads(path.read_text())
}
tests = tests_by_guarantee()
ids = re.findall(r"^\| (\w+-\d+) ", (SOURCE / "docs/guarantees.md").read_text(), re.M)
failed = 0
for id in ids:
    passed_on = {backend for name, backend in passed if name in tests.get(id, ())}
    if missing := missing_backends(id, passed_on):
        print(
            f"no test of guarantee {id} has passed on {', '.join(sorted(missing))}; "
            f"its tests: {', '.join(tests.get(id, ['none']))}",
            file=sys.stderr,
        )
        failed += 1
print(f"{len(ids) - failed} passed, {failed} failed")
sys.exit(1 if failed or not ids else 0)
