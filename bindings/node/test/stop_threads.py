"""Usage: stop_threads.py COMMAND...

Stops libpawl's threads after the command's first line of output, and prints its second line.
"""

import ctypes
import re
import signal
import subprocess
import sys
import time
from pathlib import Path

PTRACE_SEIZE, PTRACE_INTERRUPT, PTRACE_O_EXITKILL = 0x4206, 0x4207, 1 << 20
libc = ctypes.CDLL(None)
libc.ptrace.argtypes = [ctypes.c_long] * 4


def blocks_every_signal(task):
    """libpawl's threads do, and the threads that run JavaScript never block this one."""
    mask = re.search(r"SigBlk:\s*(\w+)", (task / "status").read_text())[1]
    return int(mask, 16) >> (signal.SIGSEGV - 1) & 1


child = subprocess.Popen(sys.argv[1:], stdout=subprocess.PIPE, text=True)
child.stdout.readline()
tasks = Path(f"/proc/{child.pid}/task").iterdir()
threads = [task for task in tasks if blocks_every_signal(task)]
assert threads

for thread in threads:
    assert libc.ptrace(PTRACE_SEIZE, int(thread.name), 0, PTRACE_O_EXITKILL) == 0
    # A running thread could be holding the client's mutex.
    while "sleeping" not in (thread / "status").read_text():
        time.sleep(0.01)
    assert libc.ptrace(PTRACE_INTERRUPT, int(thread.name), 0, 0) == 0
print(child.stdout.readline(), end="")
