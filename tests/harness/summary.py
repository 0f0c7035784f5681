"""The pytest plugin that counts test cases. A program counts as the cases that it reports.

It writes "N passed, N failed[, N skipped]" to the file of --summary. Two files have the same name
with a suffix: ".passed" lists the cases that passed, for tools/guarantees.py, and ".needs-root"
lists the tests in which a case needs root, for .ci/run.
"""

import collections
import json
import re
from pathlib import Path

import pytest

from . import skips


class Summary:
    def __init__(self, path):
        self._path = path and Path(path)
        if self._path:  # A run that crashes must not leave the results of an earlier one.
            for suffix in self._path.suffix, ".passed", ".needs-root":
                self._path.with_suffix(suffix).unlink(missing_ok=True)
        self._counts, self._reasons = collections.Counter(), collections.Counter()
        self._passed, self._refused, self._needs_root = [], [], set()

    def pytest_collectreport(self, report):
        self._counts["failed"] += report.failed
        if report.skipped:
            self._count_skip(report.nodeid, "all tests", _reason(report))

    def pytest_runtest_logreport(self, report):
        if report.when != "call" and report.passed:
            return
        properties = dict(report.user_properties)
        name = report.nodeid.rpartition("::")[2].partition("[")[0]
        whole_test = [(name, report.outcome, _reason(report))]
        cases = report.when == "call" and properties.get("cases") or whole_test

        for name, outcome, reason in cases:
            if outcome == "skipped":
                self._count_skip(report.nodeid, name, reason)
            else:
                self._counts[outcome] += 1
            if outcome == "passed":
                self._passed.append((name, properties.get("backend")))
        self._counts["failed"] += report.failed and all(case[1] != "failed" for case in cases)

    def _count_skip(self, test, case, reason):
        if skips.DOES_NOT_APPLY in reason:
            return
        if skips.is_refused(reason):
            self._counts["failed"] += 1
            self._refused.append(f"unexpected skip in {test}, {case}: {reason or 'no reason'}")
            return

        self._counts["skipped"] += 1
        self._reasons[reason] += 1
        if skips.NEEDS_ROOT in reason:
            self._needs_root.add(re.sub(r"@[\w-]+$", "", test))  # xdist appends the group.

    @pytest.hookimpl(hookwrapper=True, tryfirst=True)
    def pytest_sessionfinish(self, session, exitstatus):
        yield
        counts = self._counts
        counts["failed"] = counts["failed"] or int(exitstatus != 0)
        session.exitstatus = exitstatus or int(counts["failed"] > 0)

        for reason, count in self._reasons.most_common():
            print(f"{count} skipped: {reason}")
        for message in self._refused:
            print(message)

        line = f"{counts['passed']} passed, {counts['failed']} failed"
        line += f", {counts['skipped']} skipped" if counts["skipped"] else ""
        if self._path:
            print(line)
            self._path.write_text(line + "\n")
            self._path.with_suffix(".passed").write_text(json.dumps(self._passed))
            self._path.with_suffix(".needs-root").write_text(
                "".join(f"tests/{test}\n" for test in sorted(self._needs_root))
            )


def _reason(report):
    return report.longrepr[2].removeprefix("Skipped").lstrip(": ") if report.skipped else ""
