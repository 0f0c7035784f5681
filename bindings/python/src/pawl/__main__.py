"""Implements `pawl` and `python -m pawl`: replaces this process with the package's command."""

import contextlib
import os
import signal
import sys
from pathlib import Path


def _undo_interpreter_startup() -> None:
    """The job of `pawl run` would inherit what Python has changed for itself."""
    for number in signal.SIGPIPE, signal.SIGXFSZ:
        signal.signal(number, signal.SIG_DFL)

    # In the C locale, as under cron, Python sets LC_CTYPE (PEP 538). Linux keeps the original.
    with contextlib.suppress(OSError):
        original = Path("/proc/self/environ").read_bytes().split(b"\0")
        os.environ.pop("LC_CTYPE", None)
        for entry in original:
            if entry.startswith(b"LC_CTYPE="):
                os.putenv(*entry.split(b"=", 1))


def _run_on_windows(command: Path) -> None:
    """Windows cannot replace a process. The command gets Ctrl+C from the console itself."""
    import subprocess  # would slow down the start elsewhere

    signal.signal(signal.SIGINT, lambda *_: None)
    sys.exit(subprocess.call([command.with_suffix(".exe"), *sys.argv[1:]]))


def main() -> None:
    command = Path(__file__).with_name("bin") / "pawl"
    try:
        if sys.platform == "win32":
            _run_on_windows(command)
        _undo_interpreter_startup()
        os.execv(command, ["pawl", *sys.argv[1:]])
    except OSError as error:
        print(f"pawl: cannot run {command}: {error.strerror}; reinstall pawl-lock", file=sys.stderr)
        sys.exit(125)


if __name__ == "__main__":
    main()
