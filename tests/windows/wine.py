"""Runs the programs of tests/windows/build under Wine. The servers run on Linux."""

import json
import os
import subprocess
from pathlib import Path

from harness.libpawl import Error
from harness.process import SOURCE, background
from harness.timing import PATIENCE, readable

BIN = SOURCE / "build-windows/bin"


def windows_path(path):
    return "Z:" + str(Path(path).absolute()).replace("/", "\\")


def pawl_exe(*arguments, status=0, env=None):
    """Run pawl.exe, and return its standard output and error. `status` may be None for any."""
    inherited = dict(os.environ)
    if "PAWL_CONFIG" in inherited:
        inherited["PAWL_CONFIG"] = windows_path(inherited["PAWL_CONFIG"])
    result = subprocess.run(
        ["wine", BIN / "pawl.exe", *map(str, arguments)],
        input=b"",
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        timeout=3 * PATIENCE,
        env=inherited | (env or {}),
    )
    output = result.stdout.decode()
    assert status in (None, result.returncode), f"exit status {result.returncode}: {output}"
    assert "\r" not in output
    return output


def pawl_exe_json(subcommand, *arguments, **options):
    output = pawl_exe(subcommand, "--json", *arguments, **options)
    return [json.loads(line) for line in output.splitlines()]


class Worker:
    """A process that obeys the commands of worker.c."""

    def __init__(self, url=None, language="c"):
        runtimes = Path(os.environ["PAWL_WINDOWS"])
        classes = f"{windows_path(BIN)};{windows_path(BIN / 'pawl.jar')}"
        command = {
            "c": [BIN / "worker.exe"],
            "python": [runtimes / "python.exe", windows_path(BIN / "worker.py")],
            "node": [runtimes / "node.exe", windows_path(BIN / "worker.js")],
            "java": [runtimes / "Library/lib/jvm/bin/java.exe", "-Xint", "-cp", classes, "Worker"],
        }[language]
        pipe = subprocess.PIPE
        errors = subprocess.STDOUT if language == "python" else None  # In Wine 8, it needs a pipe.
        self.process = background(
            "wine", *command, stdin=pipe, stdout=pipe, stderr=errors, bufsize=0
        )
        if url:
            self("open", url)

    def send(self, command, argument=""):
        self.process.stdin.write(f"{command} {argument}\n".encode())

    def receive(self):
        """Return the text of the next reply, or raise its error."""
        assert readable([self.process.stdout], 5 * PATIENCE)
        line = self.process.stdout.readline().decode()
        assert line, "the worker has ended"
        code, _, text = line.rstrip("\r\n").partition(" ")
        assert code.isdigit(), line
        if code != "0":
            raise Error.by_code.get(int(code), Error)(text)
        return text

    def __call__(self, command, argument=""):
        self.send(command, argument)
        return self.receive()

    def cycle(self, name="n"):
        token = int(self("acquire", name))
        self("release")
        return token

    def kill(self):
        self.process.kill()
        self.process.wait()
