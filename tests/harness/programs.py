"""Runs the test programs that print TAP: those in C, and the bats files.

A program is one test for pytest. Its cases are recorded, so that summary.py can count them.
"""

import ast
import contextlib
import os
import re
import shlex
import signal
import socket
import tempfile

import pytest

from . import process
from .process import BUILD, PAWL, SKEW, SOURCE
from .servers import start_for_program
from .servers.base import find_program
from .timing import FULL, readable

TIMEOUT = 7200 if FULL else 1800  # only detects a hang
LINES = 300  # of a failed program's output, shown from each end

# cmocka prints "not ok 1 # SKIP name", so skip_unless puts the reason on an earlier line.
CASE = re.compile(
    r"(?:# skipped: (.*)\n(?:.*\n)*?)?"
    r"^(not )?ok \d+ *(?:- )?(.*?)(?: *# *skip\w*:? *(.*))?$",
    re.I | re.M,
)


def run_tap(node, *command, **options):
    """Call run_program as the test `node`. Fail if the program or any of its cases fails."""
    _judge(node, *run_program(*command, **options))


def run_program(*command, env=None, servers=(), remote=None, cwd=BUILD, over_tcp=False):
    """Run a program, and return its output and exit status.

    `servers` are specifications for start_for_program. The program can call the methods of the
    object `remote`; see tests/c/lib/harness.h. With `over_tcp`, it connects instead of inheriting
    a descriptor, which Wine cannot pass on.
    """
    env = (
        os.environ
        | start_for_program(*servers)
        | {
            "CMOCKA_MESSAGE_OUTPUT": "TAP",
            "PAWL_BIN": str(PAWL),
            "SKEW_LIBRARY": str(SKEW),
            "BUILD": str(BUILD),
            "SOURCE": str(SOURCE),
        }
        | {name: str(value) for name, value in (env or {}).items()}
    )

    ours, theirs = socket.socketpair()
    with ours, theirs, tempfile.TemporaryFile("w+", errors="replace") as output:
        if over_tcp:
            listener = socket.create_server(("127.0.0.1", 0))
            process.defer(listener.close)
            listener.settimeout(TIMEOUT)
            env["PAWL_HARNESS_PORT"] = str(listener.getsockname()[1])
        elif remote:
            env["PAWL_HARNESS_FD"] = str(theirs.fileno())
        program = process.background(
            *command,
            env=env,
            cwd=cwd,
            stdout=output,
            stderr=output,
            pass_fds=[theirs.fileno()] if remote else [],
        )
        try:
            with listener.accept()[0] if over_tcp else ours as channel:
                _serve(program, channel, remote)
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(program.pid, signal.SIGKILL)
            status = program.wait()
            output.seek(0)
            text = output.read()
            lines = text.splitlines()
            if len(lines) > 2 * LINES:
                lines[LINES:-LINES] = [f"... {len(lines) - 2 * LINES} lines omitted ..."]
            print("\n".join(lines))
    return text, status


def _serve(program, channel, remote):
    """Answer the program's requests until it exits. Servers must start in this lasting thread."""
    exited = os.pidfd_open(program.pid)
    process.defer(os.close, exited)
    while exited not in (ready := readable([exited, channel], TIMEOUT)):
        assert ready, f"the program is still running after {TIMEOUT} s"
        if not (request := channel.recv(65536)):
            program.wait(TIMEOUT)
            return
        method, *words = shlex.split(request.decode())
        arguments = [ast.literal_eval(word) if word.isdigit() else word for word in words]
        reply = getattr(remote, method)(*arguments)
        channel.sendall(f"{'' if reply is None else reply}\0".encode())


def _judge(node, text, status):
    cases = []
    for match in CASE.finditer(text):
        cmocka_reason, failed, name, after_skip = match.groups("")
        if match[4] is not None:
            cases.append((name or after_skip, "skipped", after_skip if name else cmocka_reason))
        else:
            cases.append((name, "failed" if failed else "passed", ""))
    node.user_properties.append(("cases", cases))

    failures = [name for name, outcome, _ in cases if outcome == "failed"]
    plans = re.findall(r"^1\.\.(\d+)(?: *# *skip\w*:? *(.*))?", text, re.I | re.M)
    if failures or status:
        pytest.fail(f"exit status {status}; failed: {', '.join(failures) or 'no case'}", False)
    if not plans or sum(int(count) for count, _ in plans) != len(cases):
        pytest.fail(f"{len(cases)} cases ran, which is not what the program planned", False)
    if not cases and "CONTRACT_ONLY" in os.environ:
        pytest.skip("does not apply: CONTRACT_ONLY selects no case of this program")
    if not any(outcome == "passed" for _, outcome, _ in cases):
        pytest.skip("; ".join({reason for *_, reason in cases or plans}))


class BatsFile(pytest.File):
    """Two optional comments in the file say what it needs and when it runs:

    # Servers: redis postgresql,fsync=on
    # Marks: slow early
    """

    def collect(self):
        header = dict(re.findall(r"^# (Servers|Marks): (.*)", self.path.read_text(), re.M))

        def test(request):
            # Sockets and wrapped lines need a shorter path than one below TMPDIR.
            bats = find_program("bats"), "--tap", "--tempdir", process.short_path()
            run_tap(request.node, *bats, self.path, servers=header.get("Servers", "").split())

        item = pytest.Function.from_parent(self, name=self.path.stem, callobj=test)
        for mark in header.get("Marks", "").split():
            item.add_marker(mark)
        yield item
