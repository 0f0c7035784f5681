"""Usage: mutants.py N [PATH...]

Implements ./check --mutants. Plants N random one-line changes, one at a time, in a copy of the
tree, and lists those that the tests do not notice. PAWL_TEST_SEED repeats a sample.

The whole suite takes too long for each change, so a change meets only the tests of its component.
A survivor may therefore be caught elsewhere, or may not change the behaviour. Read each one.
"""

import contextlib
import io
import os
import random
import shutil
import subprocess
import sys
import time
from pathlib import Path

from universalmutator import mutator

SOURCE = Path(__file__).resolve().parents[1]
TREE = SOURCE / "build-mutants/tree"
LOG = SOURCE / "build-mutants/log"
TIMED_OUT = 124, 137  # the exit statuses of timeout(1)
NO_TESTS = 5  # that of pytest; a local backend has no tests for its second stage


def run(*command):
    with LOG.open("w") as log:
        return subprocess.call(command, cwd=TREE, stdin=subprocess.DEVNULL, stdout=log, stderr=log)


def require_success(status, problem):
    if status != 0:
        sys.exit(f"check: {problem}; see {LOG}")


def copy_and_build():
    shutil.rmtree(TREE, ignore_errors=True)
    listing = ["git", "ls-files", "--cached", "--others", "--exclude-standard"]
    for name in subprocess.check_output(listing, cwd=SOURCE, text=True).splitlines():
        if (SOURCE / name).exists():
            (TREE / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy2(SOURCE / name, TREE / name)

    # CI builds with -Werror too, so a change that causes a warning does not count.
    options = "-Doptimization=2", "-Ddebug=false", "-Dwerror=true", "-Dtests=all"
    require_success(run("meson", "setup", "build-check", *options) or build(), "the build fails")


def build():
    return run("ninja", "-C", "build-check")


def stages_of(path):
    """Return the arguments for each run of pytest, with the fastest first."""
    if path.is_relative_to("cli"):
        return [("-m", "quick and command"), ("--slow", "tests/faults/run"), ("-m", "command")]
    if path.is_relative_to("src/backends"):
        return [("--slow", "-k", path.parts[2], "-m", tier) for tier in ("not early", "early")]
    return [("-m", "unit or sim"), ("-m", "contract or faults")]


def test(stage, limit_s):
    pytest = "tests/harness/run", "-q", "-x", "-n", str(min(16, 4 * os.cpu_count()))
    status = run("timeout", "-k", "30", str(limit_s), *pytest, *stage)
    return 0 if status == NO_TESTS else status


def measure_limit(stage):
    """Run the tests without a change, and return the time after which they count as hanging."""
    print("testing without a change:", *stage, flush=True)
    start = time.monotonic()
    require_success(test(stage, 3600), "the tests fail without a change")
    return round(2 * (time.monotonic() - start)) + 60


def list_changes(path):
    """Return a list of replacements for each line number."""
    lines = (TREE / path).read_text().splitlines(keepends=True)
    with contextlib.redirect_stdout(io.StringIO()):
        mutants = mutator.mutants_regexp(
            lines,
            ["universal.rules", "c_like.rules"],
            ignorePatterns=[r"^\s*assert\("],
            ignoreStringOnly=True,
        )
    changes = {}
    for number, replacement, *_ in mutants:
        changes.setdefault(number, []).append(replacement)
    return changes


@contextlib.contextmanager
def planted(path, number, replacement):
    """Yield a description of the change."""
    original = (TREE / path).read_text()
    lines = original.splitlines(keepends=True)
    old, lines[number - 1] = lines[number - 1], replacement
    (TREE / path).write_text("".join(lines))
    yield f"{path}:{number}\n  - {old.strip()}\n  + {' '.join(replacement.split())}"
    (TREE / path).write_text(original)


def judge(path, limits):
    for stage in stages_of(path):
        if status := test(stage, limits[stage]):
            failures = [line for line in LOG.open(errors="replace") if line.startswith("FAILED ")]
            if failures:
                return f"caught by {failures[0].split()[1]}"
            return "caught by a hang" if status in TIMED_OUT else "caught by an error"
    return "survived"


def main(count, names):
    listing = subprocess.check_output(["git", "ls-files", *names], cwd=SOURCE, text=True)
    paths = [Path(name) for name in listing.splitlines() if name.endswith(".c")]
    if not paths:
        sys.exit(f"check: Git has no C file in {' '.join(names)}")

    seed = int(os.environ.get("PAWL_TEST_SEED") or random.randrange(10**6))
    print(f"PAWL_TEST_SEED={seed}; building in {TREE}", flush=True)
    choice = random.Random(seed)
    copy_and_build()
    stages = sorted({stage for path in paths for stage in stages_of(path)})
    limits = {stage: measure_limit(stage) for stage in stages}

    sites = [(path, *change) for path in paths for change in list_changes(path).items()]
    choice.shuffle(sites)
    tried, survivors = 0, []
    while sites and tried < count:
        path, number, replacements = sites.pop()
        with planted(path, number, choice.choice(replacements)) as description:
            if build() == 0:
                tried += 1
                verdict = judge(path, limits)
                print(f"{tried}/{count} {verdict}: {description}", flush=True)
                if verdict == "survived":
                    survivors.append(description)

    print(f"\n{tried - len(survivors)} caught, {len(survivors)} survived", *survivors, sep="\n")


main(int(sys.argv[1]), sys.argv[2:] or ["src", "cli"])
