"""Implements ./check --mutants.

Plants random one-line changes, each alone in a copy of the tree, and lists those that the tests do
not notice. PAWL_TEST_SEED repeats a sample.

The whole suite takes too long for each change, so a change meets only the tests of its component.
A survivor may therefore be caught elsewhere, or may not change the behaviour. Read each one.
A leak needs ./check --asan.

A busy machine can fail a test too. A change counts as caught only if one test fails twice with it,
and passes without it. Any other failure is reported as unclear.
"""

import argparse
import contextlib
import io
import os
import random
import re
import shlex
import shutil
import signal
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from universalmutator import mutator

SOURCE = Path(__file__).resolve().parents[1]
NO_TESTS = 5  # an exit status of pytest; a stage can be empty for a backend

# Each stage has a time limit in seconds, and arguments for pytest. The cheapest come first.
CORE_STAGES = [
    (90, "tests/c/test_programs.py -k stories"),
    (300, "tests/c/test_programs.py -m 'unit or contract'"),
    (300, "tests/c/test_programs.py -m 'sim and not slow' -k 'not stories'"),
    (400, "tests/c/contract -k 'calls-mem or calls-file'"),
    (600, "tests/c/contract -k calls[redis]"),
]
SUPERVISOR_STAGES = [
    (90, "tests/c/test_programs.py -k 'cli_supervision or cli_process_tree'"),
    (90, "tests/c/test_programs.py -m command"),
    (300, "tests/faults/run -m 'not slow'"),
    (400, "tests/command/run.bats"),
    (400, "tests/command/run_redis.bats"),
    (600, "tests/command/shutdown.bats"),
]
SHARED_TESTS = " ".join(
    f"tests/faults/test_{name}.py"
    for name in ["batches", "races", "lost_replies", "lease_rows", "tokens", "waiters"]
)


def backend_stages(directory, backend):
    """`backend` is the name by which the shared tests know the code in `directory`."""
    return [
        (90, f"tests/c/test_programs.py -k dialogues-{directory}"),
        (300, f"tests/c/test_programs.py tests/c/system -m 'system and not slow' -k {directory}"),
        (300, f"tests/c/contract -k 'contract[{backend}] or contract-{backend}'"),
        (600, f"{SHARED_TESTS} -m 'not slow' -k {directory} --backend {backend}"),
        (900, f"tests/faults/{directory} -m 'not slow'"),
        (600, f"tests/c/contract -k 'calls[{backend}] or calls-{backend}'"),
    ]


def stages_of(path):
    if path.is_relative_to("cli/supervisor"):
        return SUPERVISOR_STAGES
    if path.is_relative_to("cli"):
        return [(3600, "-m 'command and not slow'")]
    if path.is_relative_to("src/blocking"):
        return [(90, "tests/c/test_programs.py -k adapter"), *backend_stages("mysql", "mysql")]
    if path.match("src/backends/postgresql/lease*"):
        return backend_stages("postgresql", "postgresql-leases")
    if path.is_relative_to("src/backends") and path.parts[2] != "mem":
        return backend_stages(path.parts[2], path.parts[2])
    return CORE_STAGES


def first_targets(path):
    """Return what the first stage runs, if that is known. Linking everything takes much longer."""
    if path.is_relative_to("src/core"):
        return ["tests/c/sim/sim-stories"]
    if path.is_relative_to("src/blocking"):
        return ["tests/c/unit/test_adapter"]
    if path.is_relative_to("cli/supervisor"):
        return ["tests/command/test_cli_supervision", "tests/command/test_cli_process_tree"]
    backend = path.parent.name
    has_dialogues = (SOURCE / f"tests/c/dialogues/{backend}.txt").exists()
    return [f"tests/c/dialogues/dialogues-{backend}"] if has_dialogues else []


def list_files(*arguments):
    listing = subprocess.check_output(["git", "ls-files", *arguments], cwd=SOURCE, text=True)
    return [Path(name) for name in listing.splitlines() if (SOURCE / name).exists()]


def list_changes(path):
    """Return a list of replacements for each line number."""
    with contextlib.redirect_stdout(io.StringIO()):
        mutants = mutator.mutants_regexp(
            (SOURCE / path).read_text().splitlines(keepends=True),
            ["universal.rules", "c_like.rules"],
            ignorePatterns=[r"^\s*assert\("],
            ignoreStringOnly=True,
        )
    changes = {}
    for number, replacement, *_ in mutants:
        changes.setdefault(number, []).append(replacement)
    return changes


class Tree:
    """A built copy of the source, with at most one change."""

    passing = set()  # the tests that have passed without a change, in any copy

    def __init__(self, number):
        self.root = SOURCE / f"build-mutants/tree{number}"
        self.log = self.root / "log"
        shutil.rmtree(self.root, ignore_errors=True)
        for path in list_files("--cached", "--others", "--exclude-standard"):
            (self.root / path).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy2(SOURCE / path, self.root / path)

    def set_up(self):
        # The compiler gets the options of ./check, so that ccache already has every object.
        options = "-Dbuildtype=debugoptimized", "-Dtests=all", "-Dc_link_args=-Wl,--strip-debug"
        self.run("meson", "setup", "build-check", *options)
        if not self.builds():
            sys.exit(f"check: the build fails; see {self.log}")

    def run(self, *command):
        """Return the exit status and the output."""
        with self.log.open("a+", errors="replace") as log:
            start = log.tell()
            options = {"stdin": subprocess.DEVNULL, "stdout": log, "stderr": log}
            status = subprocess.call(command, cwd=self.root, **options)
            log.seek(start)
            return status, log.read()

    def builds(self, *targets):
        """CI builds with -Werror, so a change that causes a warning does not count."""
        status, output = self.run("ninja", "--quiet", "-C", "build-check", *targets)
        return status == 0 and not re.search(r"\d: warning: ", output)

    def compile(self, path):
        """Return the machine code of a file, or None after an error."""
        if self.builds(f"../{path}^"):
            return {file: self.strip(file) for file in self.root.rglob(f"*{path.name}.o")}

    def strip(self, file):
        stripped = self.root / "stripped"
        subprocess.check_call(["objcopy", "--strip-debug", file, stripped])
        return stripped.read_bytes()

    def plant(self, path, number, replacement):
        """Return a description of the change, or None if it does not build different code."""
        code = self.compile(path)
        self.path, self.original = path, (self.root / path).read_text()
        lines = self.original.splitlines(keepends=True)
        old, lines[number - 1] = lines[number - 1], replacement
        (self.root / path).write_text("".join(lines))
        if self.compile(path) not in (None, code) and self.builds(*first_targets(path)):
            return f"{path}:{number}\n  - {old.strip()}\n  + {' '.join(replacement.split())}"
        self.restore()

    def restore(self):
        (self.root / self.path).write_text(self.original)

    def find_failure(self, limit_s, *arguments):
        """Return the first test that fails or hangs, if any."""
        timeout = "timeout", "--foreground", "-k", "30", str(limit_s)
        status, output = self.run(*timeout, "tests/harness/run", "-vx", "--slow", *arguments)
        if status in (0, NO_TESTS):
            return None
        started = re.findall(r"^tests/\S+::\w+(?:\[.*?\](?= ))?", output, re.M)
        return started[-1] if started else "pytest"

    def confirms(self, limit_s, test, targets):
        if self.find_failure(limit_s, test) != test:
            return False
        if test not in self.passing:
            self.restore()
            if self.builds(*targets) and not self.find_failure(limit_s, test):
                self.passing.add(test)
        return test in self.passing

    def judge(self):
        for number, (limit_s, stage) in enumerate(stages_of(self.path)):
            targets = first_targets(self.path) if number == 0 else []
            if not self.builds(*targets):
                return "unclear in the build"
            if test := self.find_failure(limit_s, *shlex.split(stage)):
                is_caught = self.confirms(limit_s, test, targets)
                return f"caught by {test}" if is_caught else f"unclear in {test}"
        return "survived"


class Sample:
    def __init__(self, paths, size, seed):
        self.random = random.Random(seed)
        self.sites = [(path, *change) for path in paths for change in list_changes(path).items()]
        self.random.shuffle(self.sites)
        self.size, self.drawn = size, 0
        self.missed = []
        self.mutex = threading.Lock()  # With it, the sample does not depend on the number of jobs.

    def plant_next(self, tree):
        with self.mutex:
            while self.sites and self.drawn < self.size:
                path, number, replacements = self.sites.pop()
                if description := tree.plant(path, number, self.random.choice(replacements)):
                    self.drawn += 1
                    return f"{self.drawn}/{self.size} {description}"

    def work(self, tree):
        while description := self.plant_next(tree):
            verdict = tree.judge()
            tree.restore()
            print(f"{description}\n  {verdict}", flush=True)
            if not verdict.startswith("caught"):
                self.missed.append(f"{description}\n  {verdict}")


def main():
    parser = argparse.ArgumentParser(prog="./check --mutants")
    parser.add_argument("size", type=int, metavar="N")
    parser.add_argument("paths", nargs="*", default=["src", "cli"], metavar="PATH")
    parser.add_argument("--jobs", type=int, default=4, help="the changes to test at a time")
    options = parser.parse_intermixed_args()
    paths = [path for path in list_files(*options.paths) if path.suffix == ".c"]
    if not paths:
        sys.exit(f"check: Git has no C file in {' '.join(options.paths)}")

    if any("kubernetes" in path.parts for path in paths) and not shutil.which("kube-apiserver"):
        sys.exit(
            "check: the tests of Kubernetes need kube-apiserver; add it to PATH, or name paths"
        )

    seed = int(os.environ.pop("PAWL_TEST_SEED", "") or random.randrange(10**6))
    print(f"PAWL_TEST_SEED={seed}; the logs are build-mutants/tree*/log", flush=True)
    signal.signal(signal.SIGINT, signal.SIG_DFL)  # Python would wait for the threads.
    os.environ["CMOCKA_TEST_ABORT"] = "1"  # A program stops at its first failed case.
    sample = Sample(paths, options.size, seed)
    trees = [Tree(number) for number in range(options.jobs)]
    for tree in trees:  # in turn, so that ccache serves all but the first
        tree.set_up()
    with ThreadPoolExecutor(options.jobs) as pool:
        list(pool.map(sample.work, trees))

    print(
        f"\n{sample.drawn - len(sample.missed)} of {sample.drawn} caught", *sample.missed, sep="\n"
    )


main()
