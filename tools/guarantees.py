#!/usr/bin/python3
"""Usage: guarantees.py PASSED...

Prints each guarantee of docs/guarantees.md for which no test has passed, and "N passed, N failed".

A test names its guarantees in a comment above it. Each PASSED file lists the tests of one run that
passed; tests/harness/summary.py writes it. A test that runs on several backends counts for the
guarantee of one backend only if it has passed there.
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
    wanted = BACKENDS.get(id.partition("-")[0])
    if not any(
        name in tests.get(id, ()) and (not wanted or backend in (wanted, None))
        for name, backend in passed
    ):
        print(
            f"no test of guarantee {id} has passed; "
            f"its tests: {', '.join(tests.get(id, ['none']))}",
            file=sys.stderr,
        )
        failed += 1
print(f"{len(ids) - failed} passed, {failed} failed")
sys.exit(1 if failed or not ids else 0)
