#!/usr/bin/python3
"""Usage: summary.py LOG STATUS OUT LABEL [GUARANTEES]

Summarizes one run of `meson test`. LOG is meson's testlog.json and STATUS its exit status. Prints
the output of failed programs, and writes "N passed, N failed[, N skipped]" to OUT. A TAP program is
counted by its cases, any other program as one case. A crash or a timeout is a failure.

Under CI=true, two more things are failures: a required program that was skipped entirely, and a
test cited in the document GUARANTEES that did not pass.
"""
import glob
import json
import os
import re
import sys

CASE = re.compile(r"^(not )?ok\b(.*)$")
PLAN = re.compile(r"^1\.\.(\d+)")
CITATION = re.compile(r"\[`([^`]+)`\]\(([^)]*tests/[^)]+)\)")
# Skip reasons that CI accepts: the program belongs to another tier, or needs an optional download.
OPTIONAL = re.compile(r"PAWL_TEST_FULL|check --(full|latest)|micromamba|clang-format 14")
SKIP_REASON = re.compile(r"#\s*skip\w*:? +(.+)", re.I)
LINES = 300  # of a failed program's output, shown from each end


def count(test):
    """Returns the numbers of passed, failed and skipped cases of one program."""
    passed = failed = skipped = 0
    planned = None
    for line in (test.get("stdout") or "").splitlines():
        case, plan = CASE.match(line), PLAN.match(line)
        if plan and planned is None:
            planned = int(plan.group(1))
        if not case:
            continue
        if re.search(r"#\s*skip\b", case.group(2), re.I):
            skipped += 1
        elif case.group(1):
            failed += 1
        else:
            passed += 1
    result = test["result"]
    if planned is None:
        passed = failed = skipped = 0
    if result == "SKIP" and not failed and not passed:
        return 0, 0, max(skipped, 1)
    if result in ("OK", "EXPECTEDFAIL", "SKIP"):
        return (passed, failed, skipped) if passed + failed + skipped else (1, 0, 0)
    return passed, max(failed, 1), skipped


def show_failure(test):
    details = f"exit {test.get('returncode')}, {test['duration']:.1f} s"
    print(f"\n===== {test['name']}: {test['result']} ({details})")
    for key in ("stdout", "stderr"):
        lines = (test.get(key) or "").splitlines()
        if not lines:
            continue
        print(f"----- {key}")
        if len(lines) > 2 * LINES:
            lines[LINES:-LINES] = [f"... {len(lines) - 2 * LINES} lines omitted ..."]
        print("\n".join(lines))


def sources_by_executable(log):
    """Maps each built file to its sources, using meson's description of the build directory."""
    path = os.path.join(os.path.dirname(log), "..", "meson-info", "intro-targets.json")
    if not os.path.exists(path):
        return {}
    with open(path, encoding="utf-8") as file:
        targets = json.load(file)
    return {
        os.path.realpath(target["filename"][0]):
            [source for part in target["target_sources"] for source in part.get("sources", [])]
        for target in targets
    }


def programs_by_source(tests, log):
    """Maps each source file or script to the test programs that ran it."""
    build_dir = os.path.dirname(os.path.dirname(log))
    sources = sources_by_executable(log)
    programs = {}
    for test in tests:
        for argument in test.get("command") or []:
            path = os.path.realpath(os.path.join(build_dir, argument))
            # A script named `run` starts the Python tests beside it.
            beside = glob.glob(f"{glob.escape(path[:-3])}*.py") if path.endswith("/run") else []
            for source in sources.get(path, [path, *beside]):
                programs.setdefault(os.path.realpath(source), []).append(test)
    return programs


def unproven_citations(guarantees, programs):
    """Yields the tests that the document cites and that did not pass."""
    with open(guarantees, encoding="utf-8") as file:
        sections = file.read().split("\n## ")
    for section in sections:
        heading = section.partition("\n")[0].rstrip(":")
        for name, target in sorted(set(CITATION.findall(section))):
            source = os.path.realpath(os.path.join(os.path.dirname(guarantees), target))
            candidates = programs.get(source, [])
            # A contract test runs once per backend. Only the backend of this section counts.
            for_backend = [test for test in candidates if test["name"].endswith(f"-{heading}")]
            passed = re.compile(rf"^ok \d+ (- )?{re.escape(name)}$", re.M)
            outputs = [test.get("stdout") or "" for test in for_backend or candidates]
            if not any(map(passed.search, outputs)):
                yield f"{heading}: {name} ({target})"


def main():
    log, status, out, label = sys.argv[1], int(sys.argv[2]), sys.argv[3], sys.argv[4]
    tests = []
    if os.path.exists(log):
        with open(log, encoding="utf-8", errors="replace") as file:
            tests = [json.loads(line) for line in file if line.strip()]
    in_ci = os.environ.get("CI") == "true"

    passed = failed = skipped = 0
    for test in tests:
        passes, failures, skips = count(test)
        passed += passes
        failed += failures
        skipped += skips
        if failures:
            show_failure(test)
        elif not passes:
            reasons = "; ".join(sorted(set(SKIP_REASON.findall(test.get("stdout") or ""))))
            print(f"{label}: skipped {test['name']}: {reasons or 'no reason given'}")
            if in_ci and not OPTIONAL.search(reasons):
                failed += 1
                print(f"{label}: CI requires {test['name']}, so this is a failure")

    if status in (124, 137):
        print(f"\n{label}: stopped because the run took too long")
    if status and not failed:
        failed += 1
        print(f"\n{label}: meson test exited with {status}, but no test failed")
    for guarantees in sys.argv[5:]:
        for citation in unproven_citations(guarantees, programs_by_source(tests, log)):
            print(f"{label}: cited in {guarantees}, but did not pass: {citation}")
            failed += in_ci
    if not passed and not failed:
        failed = 1
        print(f"\n{label}: nothing ran")

    seconds = sum(test["duration"] for test in tests)
    line = f"{passed} passed, {failed} failed" + (f", {skipped} skipped" if skipped else "")
    with open(out, "w", encoding="utf-8") as file:
        file.write(line + "\n")
    print(f"\n{label}: {len(tests)} programs, {line} ({seconds:.0f} s of tests)")
    return 1 if failed else 0


sys.exit(main())
