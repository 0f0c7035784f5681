"""Runs the examples of the README and the guides.

All console blocks of a page run in one shell on a terminal. Their output must match the page, apart
from values that vary between runs. Each complete C program must compile, also as C++, and print a
token.
"""

import itertools
import os
import pty
import re
import select
import subprocess
import time

import pytest
from harness.process import BUILD, PAWL, SOURCE, defer
from harness.servers import Redis, Redlock

OUTPUT_TIMEOUT_S = 20.0
STALL_WARNING = r"pawl: .*: (timers fired .*late|renewals came .*late|.* process was stopped for)"
COMPILERS = ["cc", "-std=c11"], ["g++", "-std=c++11", "-xc++"]


def mask(line):
    """Replaces the values that vary between runs with placeholders."""
    line = re.sub(r"\s{2,}# .*$", "", line)
    line = re.sub(r"\b(file|redis):\S+", r"\1:URL", line)
    line = re.sub(r"[\w.-]+@[\w.-]+", "USER@HOST", line)
    line = re.sub(r"\b\d+(\.\d+)? (ms|s|min|h)\b( \d+ (s|min)\b)?", "TIME", line)
    line = re.sub(r"\b\d\d:\d\d:\d\d\b", "CLOCK", line)
    line = re.sub(r"\btoken \d{10,}|\bis \d{10,}", lambda m: m.group(0).split()[0] + " TOKEN", line)
    line = re.sub(r"token( +)\d{10,}", r"token\1TOKEN", line)
    line = re.sub(r"\bpid \d+", "pid PID", line)
    return re.sub(r"\s+", " ", line).strip()


def blocks(text, language):
    return [
        found.split("\n")
        for found in re.findall(rf"^```{language}\n(.*?)\n```$", text, flags=re.M | re.S)
    ]


def steps(block):
    """Splits a console block into pairs of a command and its expected output lines."""
    found = []
    for line in block:
        if line.startswith("$ "):
            found.append((re.sub(r"\s{2,}# .*$", "", line[2:]), []))
        else:
            found[-1][1].append(mask(line))
    return found


class Shell:
    """A bash with job control that reads commands from a pipe and writes to a terminal."""

    def __init__(self, directory):
        commands, self.stdin = os.pipe()
        self.pid, self.terminal = pty.fork()
        if self.pid == 0:
            os.dup2(commands, 0)
            os.chdir(directory)
            os.mkdir("default")
            os.environ.update(
                PAWL_URL=f"file:{directory}/default",
                PAWL_CONFIG="/dev/null",
                TERM="dumb",
                LC_ALL="C.UTF-8",
            )
            os.execvp("bash", ["bash", "--norc", "--noprofile", "-m"])
        os.close(commands)
        self.count = 0

    def send(self, text):
        os.write(self.stdin, text.encode() + b"\n")

    def read(self, is_complete):
        """Reads output until is_complete(output) is true or the timeout expires."""
        text, deadline = "", time.monotonic() + OUTPUT_TIMEOUT_S
        while not is_complete(text) and time.monotonic() < deadline:
            if select.select([self.terminal], [], [], 0.05)[0]:
                try:
                    text += os.read(self.terminal, 65536).decode(errors="replace")
                except OSError:
                    break
        return text

    def start_job(self, command):
        """Waits until the job runs sleep. The sleep of a killed job may still exist."""
        self.send("export old_pids=$(pgrep -s 0 -x sleep)")
        self.send(command)
        started = 'pgrep -s 0 -x sleep | grep -qvxF "$old_pids"'
        self.send(f"timeout 20 bash -c 'until {started}; do read -rt 0.02 <> <(:); done'")

    def run(self, command, expected):
        self.count += 1
        end_marker = f"@{self.count}@"
        if command.endswith("&"):
            self.start_job(command)
        else:
            self.send(command)
        self.send(f"printf '%s%s\\n' '@{self.count}' '@'")

        def lines(text):
            actual = [line for line in text.replace("\r", "").split("\n") if line != end_marker]
            actual = [
                line
                for line in actual
                if not re.match(r"\[\d+\]|.*line \d+: +\d+ (Killed|Terminated)", line)
            ]
            actual = [line for line in actual if not re.match(STALL_WARNING, line)]
            return [mask(line) for line in actual if line.strip()]

        text = self.read(lambda text: end_marker in text and lines(text) == expected)
        return lines(text)

    def end(self):
        self.send("kill %% 2>/dev/null; wait; exit")
        self.read(lambda text: "exit" in text)
        os.close(self.stdin)
        os.close(self.terminal)
        os.waitpid(self.pid, 0)


def run_c_program(compiler, program, directory):
    source = os.path.join(directory, "a.c")
    library = f"{BUILD}/src"
    with open(source, "w", encoding="utf-8") as file:
        file.write("\n".join(program).replace('"file:"', f'"file:{directory}/default"') + "\n")
    subprocess.run(
        [
            *compiler,
            *os.environ.get("CFLAGS", "").split(),
            "-Wall",
            "-Wextra",
            "-Wpedantic",
            "-Werror",
            "-o",
            source[:-2],
            source,
            f"-I{SOURCE}/include",
            "-L" + library,
            "-lpawl",
        ],
        check=True,
    )
    return subprocess.run(
        [source[:-2]], env={"LD_LIBRARY_PATH": library}, capture_output=True, text=True, check=False
    )


@pytest.mark.parametrize(
    "page", ["README", "docs/tutorial", "docs/recipes", "docs/migrating", "docs/backends/redlock"]
)
def test_examples_match_the_page(page, directory, monkeypatch):
    monkeypatch.setenv("PATH", str(PAWL.parent), prepend=":")
    text = (SOURCE / f"{page}.md").read_text().replace("redis://localhost", Redis().url)
    for number, port in enumerate(Redlock(count=5).ports if "redlock" in page else [], 7001):
        text = re.sub(rf"\b{number}\b", str(port), text)
    assert blocks(text, "console")

    (directory := directory / "home").mkdir()
    shell = Shell(str(directory))
    defer(shell.end)
    for block in blocks(text, "console"):
        for command, expected in steps(block):
            assert shell.run(command, expected) == expected, command

    for compiler, program in itertools.product(COMPILERS, blocks(text, "c")):
        if program[0].startswith("#include"):
            result = run_c_program(compiler, program, str(directory))
            assert result.returncode == 0 and re.fullmatch(r"token \d{10,}\n", result.stdout), (
                result
            )
