"""Runs every spelling of a URL in every position, and searches all results for the password.

Usage: secrets_matrix.py misplaced|used, in an empty directory, with pawl in PATH.
Nothing listens on port 1, so no command gets past connecting.
"""

import os
import pathlib
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

MARKER = "S3CRET"

# X stands for the marker, and H for the host.
SPELLINGS = [
    "redis://:X@H:1",
    "redis://X@H:1",
    "redis://X/X@H:1",
    "redis://u:X#X@H:1",
    "redis://u:12/X@H:1",
    "redis://u:X@X/X#X?X,X 'X\"X@H:1/0",
    "redis://u:X@X?X=X@H:1",
    "redis://u:" + "X" * 100 + "@H:1",
    "redis://u:X",
    "redis:/u:X@H:1",
    "redis;//u:X@H:1",
    "redis://H:1 -a X",
    "redis://H,password=X",
    "redis://H:1?Password=X&X",
    "H:1,password=X,ssl=true",
    "redis+sentinel://H:1/m?sentinel-password=X&X",
    "redlock://H:1,u:X@H:2,H:3",
    "etcd://X@H:1",
    "etcds://u:X,X@H:1",
    "postgresql://u:X@[]/d",
    "postgresql://H:1/d?password=X=X",
    "postgresql://H:1/d?sslmode=require;password=X",
    "postgresql:host=H port=1 password=X@X#X",
    "postgresql:host=H port=1 password=X X",
    "postgresql:host=H port=1 password='X\\' ?X'",
    "postgresql:host=H;password=X",
    "postgresql:host=postgres://u:X@H",
    "postgresql:host=H port=1 sslpassword=X",
    "postgresql://H:1/?dbname=postgres%3A%2F%2Fu%3AX%40H",
    "jdbc:postgresql://H:1/d?user=u&password=X",
    "host=H password=X",
]

RUN = "pawl run -n -v --receipt receipts --metrics-dir ."
COMMANDS = {
    "misplaced": [
        "pawl URL",
        "pawl ls URL",
        "pawl who --json URL",
        "pawl hold URL",
        "pawl break URL",
        "pawl release URL",
        "pawl token URL",
        "pawl demo URL",
        "pawl run --log json -w URL n true",
        "pawl run --receipt URL n true",
        RUN + " URL env",
        RUN + " NAME URL",
        RUN + " --label URL NAME pawl who NAME",
        "pawl fence URL",
        "pawl fence show . URL",
        "pawl fence write NAME --lock URL --token 1",
        "pawl fence write URL --lock NAME --token 1",
        "env PAWL_URL=URL pawl fence write NAME --lock NAME --token 1 -- URL",
        "env PAWL_URL=URL pawl fence exec . --lock NAME --token 1 --writer URL -- env -u PAWL_URL",
        "env PAWL_URL=URL pawl run -u file:. NAME env -u PAWL_URL",
    ],
    "used": [
        RUN + " --url=URL n env",
        RUN + " --seal URL NAME env",
        RUN + " --seal URL# NAME env",
        "env PAWL_URL=URL pawl who -v -w 100ms n",
        "pawl ls --json -w 100ms -uURL",
        "pawl doctor --json -w 100ms URL",
        "pawl doctor --acl URL",
        "pawl fence show -v URL r",
        "pawl fence prune -v -w 100ms URL -u URL --older-than 1d",
    ],
}


def find_leak(number, command, spelling):
    url = spelling.replace("X", MARKER).replace("H", "127.0.0.1")
    words = [
        word.replace("NAME", f"n{number}").replace("URL", url).replace("PAWL_" + url, "PAWL_URL")
        for word in command.split()
    ]
    result = subprocess.run(words, input=b"", capture_output=True, timeout=120)
    output = (result.stdout + result.stderr).decode(errors="replace")

    leaks = [line for line in output.splitlines() if MARKER in line.upper()]
    if leaks or result.returncode < 0 or not output or "unknown option" in output:
        return f"{words}: exit {result.returncode}: {leaks or output}"
    return None


def main():
    os.environ["PAWL_URL"] = "file:" + os.getcwd()
    cases = [(command, spelling) for command in COMMANDS[sys.argv[1]] for spelling in SPELLINGS]
    with ThreadPoolExecutor(4) as pool:
        failures = list(filter(None, pool.map(find_leak, range(len(cases)), *zip(*cases))))

    for path in pathlib.Path().rglob("*"):
        if MARKER in path.name or (path.is_file() and MARKER.encode() in path.read_bytes()):
            failures.append(f"file {path}")

    print(*failures, f"{len(failures)} failures in {len(cases)} commands", sep="\n")
    return bool(failures)


sys.exit(main())
