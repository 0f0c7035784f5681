"""The pytest plugin that counts test cases. A program counts as the cases that it reports.

It writes "N passed, N failed[, N skipped]" to the file of --summary, and the cases that passed to
the same name with the suffix ".passed", for tools/guarantees.py.
"""

import collections
import json
import os
import re
from pathlib import Path

import pytest

# CI accepts a skipped test if it belongs to another tier or needs an optional download.
OPTIONAL = re.compile(r"check --(full|latest)|PAWL_TEST_FULL|micromamba|sanitizer")


class Summary:
    def __init__(self, path):
        self._path = path and Path(path)
        if self._path:  # A run that crashes must not leave the results of an earlier one.
            self._path.unlink(missing_ok=True)
            self._path.with_suffix(".passed").unlink(missing_ok=True)
        self._counts = collections.Counter()
        self._passed, self._messages = [], []

    def pytest_collectreport(self, report):
        self._counts["failed"] += report.failed

    def pytest_runtest_logreport(self, report):
        if report.when != "call" and report.passed:
            return
        properties = dict(report.user_properties)
        name = report.nodeid.rpartition("::")[2].partition("[")[0]
        cases = report.when == "call" and properties.get("cases") or [(name, report.outcome, "")]
        outcomes = [outcome for _, outcome, _ in cases]
        self._counts.update(outcomes)
        self._counts["failed"] += report.failed and "failed" not in outcomes
        self._passed += [
            (name, properties.get("backend")) for name, outcome, _ in cases if outcome == "passed"
        ]

        if report.skipped and os.environ.get("CI") == "true":
            if not OPTIONAL.search(reason := report.longrepr[2]):
                self._counts["failed"] += 1
                self._messages.append(f"CI requires {report.nodeid}: {reason}")

    @pytest.hookimpl(hookwrapper=True, tryfirst=True)
    def pytest_sessionfinish(self, session, exitstatus):
        yield
        counts = self._counts
        counts["failed"] = counts["failed"] or int(exitstatus != 0)
        session.exitstatus = exitstatus or int(counts["failed"] > 0)

        line = f"{counts['passed']} passed, {counts['failed']} failed"
        line += f", {counts['skipped']} skipped" if counts["skipped"] else ""
        if self._path:
            print(*self._messages, line, sep="\n")
            self._path.write_text(line + "\n")
            self._path.with_suffix(".passed").write_text(json.dumps(self._passed))
