"""Runs the programs of tests/windows/build under Wine. The servers run on Linux."""

import json
import os
import subprocess
from pathlib import Path

from harness.process import SOURCE
from harness.timing import PATIENCE

BIN = SOURCE / "build-windows/bin"


def windows_path(path):
    return "Z:" + str(Path(path).absolute()).replace("/", "\\")


def pawl_exe(*arguments, status=0, env=None):
    """Run pawl.exe, and return its standard output and error. `status` may be None for any."""
    result = subprocess.run(
        ["wine", BIN / "pawl.exe", *map(str, arguments)],
        input=b"",
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        timeout=3 * PATIENCE,
        env=os.environ | (env or {}),
    )
    output = result.stdout.decode()
    assert status in (None, result.returncode), f"exit status {result.returncode}: {output}"
    assert "\r" not in output
    return output


def pawl_exe_json(subcommand, *arguments, **options):
    output = pawl_exe(subcommand, "--json", *arguments, **options)
    return [json.loads(line) for line in output.splitlines()]
