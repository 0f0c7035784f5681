"""Tab completion.

bash and zsh run interactively on a pseudo-terminal, without user settings or the bash-completion
package. The completed line runs a stub that prints its arguments. fish is queried with
`complete -C`, which needs no terminal.
"""

import os
import pty
import re
import select
import subprocess
import time

import pytest
from harness.process import PAWL, SOURCE, defer, run

TIMEOUT_S = 60.0  # only detects a hung shell
COMPLETIONS = SOURCE / "completions"


class Shell:
    def __init__(self, name, directory):
        self.count = 0
        self.pid, self.terminal = pty.fork()
        if self.pid == 0:
            os.chdir(directory)
            os.execvp(name, {"bash": ["bash", "--norc", "--noprofile"], "zsh": ["zsh", "-f"]}[name])
        begin = {
            "bash": f"source {COMPLETIONS}/pawl.bash",
            "zsh": f"fpath=({COMPLETIONS} $fpath); autoload -U compinit; compinit -u -D; "
            f"zle_highlight=(paste:none)",
        }[name]
        self.run("PS1= PS2= PROMPT= RPROMPT=; unsetopt prompt_sp 2>/dev/null; " + begin)

    def read(self, until):
        text, end = "", time.monotonic() + TIMEOUT_S
        while until not in text:
            if time.monotonic() > end or not select.select([self.terminal], [], [], TIMEOUT_S)[0]:
                pytest.fail(f"timed out waiting for {until!r}: {text!r}")
            text += os.read(self.terminal, 65536).decode(errors="replace")
        return text

    def run(self, line):
        self.count += 1
        os.write(self.terminal, f" {line}\n printf '%s%s\\n' '<{self.count}' '>'\n".encode())
        return self.read(f"<{self.count}>")

    def completed(self, line):
        """Types `line` and a tab, and returns the arguments that pawl receives."""
        return [
            words.rstrip("/") for words in re.findall(r"\[\[(.*?)\]\]", self.run(line + "\t"))[-1:]
        ]

    def end(self):
        os.write(self.terminal, b"\x03\n exit\n")
        os.close(self.terminal)
        os.waitpid(self.pid, 0)


class Fish:
    """Imitates the tab key by replacing the last word if fish offers exactly one candidate."""

    def __init__(self, _, directory):
        self.directory = directory

    def completed(self, line):
        done = subprocess.run(
            [
                "fish",
                "--no-config",
                "-c",
                f'source {COMPLETIONS}/pawl.fish; complete -C "$argv[1]"',
                line,
            ],
            cwd=self.directory,
            capture_output=True,
            text=True,
            timeout=TIMEOUT_S,
            check=False,
        )
        words = line.split(" ")[1:]
        offered = [
            one.split("\t")[0]
            for one in done.stdout.splitlines()
            if one.split("\t")[0].startswith(words[-1])
        ]
        if len(offered) == 1:
            words[-1] = offered[0]
        return [" ".join(words).rstrip("/")]

    def end(self):
        pass


def unique_prefix(word, words):
    return next(
        word[:n]
        for n in range(1, len(word) + 1)
        if n == len(word) or [w for w in words if w.startswith(word[:n])] == [word]
    )


def cases(directory, name):
    subcommands = re.findall(
        r"^  pawl ([a-z]+)",
        subprocess.run([PAWL, "--help"], capture_output=True, text=True, check=True).stdout,
        flags=re.M,
    )
    yield from ((unique_prefix(subcommand, subcommands), subcommand) for subcommand in subcommands)
    yield "who --js", "who --json"
    yield "run --hold-at-l", "run --hold-at-least"
    yield "break --im", "break --immediate"
    yield "hold --for c", "hold --for correctness"
    yield "run --on-lost k", "run --on-lost kill"
    yield "token adv", "token advance"
    yield "fence pr", "fence prune"
    yield "demo zom", "demo zombie"
    yield "help wat", "help watch"
    for subcommand in ("who", "watch", "break", "hold", "run"):
        yield f"{subcommand} nig", f"{subcommand} nightly"
    yield "who order:4", "who order:42"
    yield f"who -u file:{directory}/other els", f"who -u file:{directory}/other elsewhere"
    yield f"who --url=file:{directory}/other els", f"who --url=file:{directory}/other elsewhere"
    yield "who -u redis+s", "who -u redis+sentinel:"
    yield "hold --log=j", "hold --log=json"
    if name != "fish":  # fish completes paths differently
        yield f"who -u file:{directory}/oth", f"who -u file:{directory}/other"
        yield f"run nightly ls {directory}/oth", f"run nightly ls {directory}/other"
        yield f"run --metrics-dir {directory}/oth", f"run --metrics-dir {directory}/other"
    yield "who $", "who $"  # a name with a command substitution must not be offered


def prepare(directory, monkeypatch):
    """Installs the stub, and acquires locks in two directories."""
    for name, value in dict(
        PAWL_URL=f"file:{directory}/locks", TERM="dumb", HOME=str(directory)
    ).items():
        monkeypatch.setenv(name, value)
    monkeypatch.setenv("PATH", f"{directory}/bin", prepend=":")
    os.mkdir(f"{directory}/bin")
    with open(f"{directory}/bin/pawl", "w", encoding="utf-8") as file:
        file.write(
            f'#!/bin/bash\n[ "$1 $2" != "ls -w" ] || exec "{PAWL}" "$@"\n'
            f'IFS=" "; printf "[[%s]]\\n" "$*"\n'
        )
    os.chmod(f"{directory}/bin/pawl", 0o755)
    for subdirectory, names in {
        "locks": ("nightly", "order:42", "$(touch${IFS}injected)"),
        "other": ("elsewhere",),
    }.items():
        os.mkdir(f"{directory}/{subdirectory}", 0o700)
        for name in names:
            handle = subprocess.check_output(
                [PAWL, "hold", "-d", "-u", f"file:{directory}/{subdirectory}", name], text=True
            )
            defer(run, PAWL, "release", handle.strip())


@pytest.mark.parametrize(
    "name", ["bash", *(pytest.param(name, marks=pytest.mark.full) for name in ["zsh", "fish"])]
)
def test_tab_completes_and_never_executes_a_lock_name(name, directory, monkeypatch):
    prepare(directory, monkeypatch)
    shell = (Fish if name == "fish" else Shell)(name, directory)
    defer(shell.end)
    for typed, expected in cases(directory, name):
        assert shell.completed(f"pawl {typed}") == [expected]
    assert not (directory / "injected").exists()
