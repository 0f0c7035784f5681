#!/usr/bin/python3
"""Usage: junit_summary.py DIR STATUS

Counts the cases in the JUnit reports DIR/*.xml. STATUS is the exit status of the test runner. A
runner that failed, or that passed no test, counts as at least one failure.
"""

import pathlib
import sys
from xml.etree import ElementTree

passed = failed = skipped = 0
for report in pathlib.Path(sys.argv[1]).glob("*.xml"):
    for case in ElementTree.parse(report).iter("testcase"):
        outcomes = {child.tag for child in case}
        if outcomes & {"failure", "error"}:
            failed += 1
        elif "skipped" in outcomes:
            skipped += 1
        else:
            passed += 1

if sys.argv[2] != "0" or not passed:
    failed = max(failed, 1)
print(f"{passed} passed, {failed} failed, {skipped} skipped")
