"""The command `pawl`, and the files that it needs."""

import json
import os
import struct
import subprocess
from pathlib import Path

from .process import PAWL, SKEW, run
from .timing import PATIENCE


def pawl(*arguments, status=0, **options):
    """Run pawl, and return its standard output and error as one string.

    `status` is the expected exit status, or None to accept any.
    """
    options = {"input": "", "stderr": subprocess.STDOUT, "timeout": 3 * PATIENCE} | options
    result = subprocess.run(
        [PAWL, *map(str, arguments)], stdout=subprocess.PIPE, text=True, **options
    )
    assert status in (None, result.returncode), f"exit status {result.returncode}: {result.stdout}"
    return result.stdout


def pawl_json(subcommand, *arguments, **options):
    """Return the objects that a subcommand prints with --json."""
    output = pawl(subcommand, "--json", *arguments, stderr=None, **options)
    return [json.loads(line) for line in output.splitlines()]


def doctor_problems(*arguments, wait=PATIENCE):
    """Return the findings of `pawl doctor` that are neither ok nor a note, such as "R02 unsafe"."""
    findings = pawl_json("doctor", "-w", f"{wait}s", *arguments, status=None)
    assert findings
    for finding in findings:
        if finding["level"] in ("warning", "unsafe"):
            assert finding["seen"] and finding["why"] and finding["fix"], finding
    return {
        f"{each['id']} {each['level']}" for each in findings if each["level"] not in ("ok", "note")
    }


def skewed_environment(offset):
    """Return the environment for a command whose wall clock is ahead by `offset`."""
    file = Path(f"skew{offset}").resolve()
    file.write_bytes(struct.pack("q", round(1000 * offset)))
    asan = os.environ.get("ASAN_OPTIONS", "") + ":verify_asan_link_order=0"
    return os.environ | {"LD_PRELOAD": str(SKEW), "PAWL_TEST_SKEW": str(file), "ASAN_OPTIONS": asan}


def make_certificate(name, extension="subjectAltName=IP:127.0.0.1", authority=None):
    """Create NAME.crt and NAME.key in the working directory, and return their absolute paths.

    `authority` is the name of the certificate that signs it. By default it is self-signed.
    """
    signer = (
        [
            "-CA",
            f"{authority}.crt",
            "-CAkey",
            f"{authority}.key",
            "-addext",
            "basicConstraints=CA:FALSE",
        ]
        if authority
        else []
    )
    run(
        "openssl",
        "req",
        "-x509",
        "-newkey",
        "ec",
        "-pkeyopt",
        "ec_paramgen_curve:P-256",
        "-nodes",
        "-days",
        2,
        "-subj",
        f"/CN={name}",
        "-addext",
        extension,
        *signer,
        "-keyout",
        f"{name}.key",
        "-out",
        f"{name}.crt",
    )
    return Path(f"{name}.crt").resolve(), Path(f"{name}.key").resolve()
