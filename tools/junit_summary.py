#!/usr/bin/python3
"""Usage: junit_summary.py DIR STATUS

Counts the cases in the JUnit reports DIR/*.xml. STATUS is the exit status of the test runner. A
runner that failed, or that passed no test, counts as at least one failure.
"""

import pathlib
import sys
from xml.etree import ElementTree

sys.dont_write_bytecode = True
sys.path[0] = str(pathlib.Path(__file__).resolve().parents[1] / "tests")
from harness import skips


def reason_for(skip):
    """Go reports it in the text. The runners of Bun and Deno do not report it."""
    return f"{skip.get('message', '')} {skip.text or ''}".strip() or "unknown"


passed = failed = skipped = 0
for report in pathlib.Path(sys.argv[1]).glob("*.xml"):
    for case in ElementTree.parse(report).iter("testcase"):
        if {child.tag for child in case} & {"failure", "error"}:
            failed += 1
        elif (skip := case.find("skipped")) is None:
            passed += 1
        elif skips.DOES_NOT_APPLY in (reason := reason_for(skip)):
            pass
        elif skips.is_refused(reason):
            print(f"unexpected skip of {case.get('name')}: {reason}", file=sys.stderr)
            failed += 1
        else:
            skipped += 1

if sys.argv[2] != "0" or not passed:
    failed = max(failed, 1)
print(f"{passed} passed, {failed} failed, {skipped} skipped")
