#!/usr/bin/python3
"""Usage: guarantees.py PASSED...

Prints each guarantee of docs/internals/guarantee-index.md for which no test has passed,
and "N passed, N failed".

A test names its guarantees in a comment above it. Each PASSED file lists the tests of one run that
passed; tests/harness/summary.py writes it. A test that runs on several backends counts for the
guarantee of one backend only if it has passed there. A guarantee all-N or set-N needs a pass on
every backend that makes it. That is all of them, unless its text starts with a list such as
"On Redis and etcd," or with "With a server,".
"""

import json
import re
import sys
from pathlib import Path

SOURCE = Path(__file__).resolve().parents[1]
INDEX = SOURCE / "docs/internals/guarantee-index.md"
BACKENDS = {
    "file": "file",
    "redis": "redis",
    "redlock": "redlock",
    "pg": "postgresql",
    "pglease": "postgresql-leases",
    "mysql": "mysql",
    "etcd": "etcd",
    "k8s": "kubernetes",
}

BACKEND_LIST = re.compile(r"On (.+? and \S+),")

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


def backends_that_promise(text):
    backends = set(BACKENDS.values())
    if text.startswith("With a server,"):
        return backends - {"file"}
    if listed := BACKEND_LIST.match(text):
        # A word that is not a backend has no passed test, so it cannot shorten the list unnoticed.
        names = listed[1].lower().replace("'s leases", "-leases")
        return set(re.findall(r"[\w-]+", names)) - {"and"}
    return backends


def missing_backends(id, text, passed_on):
    """`passed_on` contains None for a test that names no backend."""
    kind = id.partition("-")[0]
    if kind in ("all", "set"):
        return backends_that_promise(text) - passed_on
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
rows = re.findall(r"^\| (\w+-\d+) +\| (.*)", INDEX.read_text(), re.M)
failed = 0
for id, text in rows:
    passed_on = {backend for name, backend in passed if name in tests.get(id, ())}
    if missing := missing_backends(id, text, passed_on):
        print(
            f"no test of guarantee {id} has passed on {', '.join(sorted(missing))}; "
            f"its tests: {', '.join(tests.get(id, ['none']))}",
            file=sys.stderr,
        )
        failed += 1
print(f"{len(rows) - failed} passed, {failed} failed")
sys.exit(1 if failed or not rows else 0)
