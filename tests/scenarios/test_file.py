"""Failures of file locks on one machine."""

import ctypes
import errno
import multiprocessing
import os
import signal
import subprocess
from pathlib import Path

import pytest
from harness import process

from . import naive
from .stage import scenario

SYS_CLONE3 = 435  # on every architecture


def file_clients(stage):
    """Return the directory of the locks, and the clients A and B."""
    directory = process.temporary_directory()
    return directory, *(stage.client(name, f"file:{directory}") for name in "AB")


@scenario(naive.Flock, breaks=["plain", "pawl"])
def test_file_removed(stage):
    """The lock file is removed while it is held.

    A locks a file. A cleanup job or another script removes it. B creates a new file with the same
    name and locks that file.

    Myth: Old lock files can safely be removed.

    Fact: The kernel locks the file, not its name. pawl notifies A within about 50 ms, but a write
    may already be in progress. The token counter is in a separate file and keeps increasing, so a
    fence rejects A's write.
    """
    directory, a, b = file_clients(stage)
    a.acquire()
    a.write()
    (directory / naive.NAME).unlink()
    stage.fault("lock file", "a cleanup job removes the lock file")

    b.acquire()
    b.write()
    stage.linger()
    a.write_unchecked()  # A checked its lock before the removal.
    a.release()


def reuse_pid(pid):
    """Start a process with a dead process's pid, as can happen after a reboot or a wraparound."""
    result = multiprocessing.SimpleQueue()

    def clone():
        libc, wanted = ctypes.PyDLL(None, use_errno=True), ctypes.c_int(pid)
        arguments = (ctypes.c_uint64 * 10)()  # struct clone_args
        arguments[4], arguments[8], arguments[9] = signal.SIGCHLD, ctypes.addressof(wanted), 1
        child = libc.syscall(SYS_CLONE3, arguments, ctypes.c_size_t(ctypes.sizeof(arguments)))
        if child == 0:
            libc.prctl(process.PR_SET_PDEATHSIG, signal.SIGKILL)
        if child <= 0:
            result.put(child and ctypes.get_errno())
        signal.pause()

    process.defer(result.close)
    process.Child(clone)
    if (error := result.get()) not in (0, errno.EEXIST):  # An unrelated process will also do.
        pytest.skip(f"needs root to choose a pid: {os.strerror(error)}")


@pytest.mark.full
@scenario(naive.PidFile, breaks=["plain"])
def test_stale_pid(stage):
    """The pid in a dead holder's pid file is reused.

    A writes its pid to a file and is killed. Another program gets the same pid. B sees that the pid
    is running and waits forever.

    Myth: kill -0 shows whether the holder is alive.

    Fact: kill -0 only shows that some process in this pid namespace has that pid. A kernel lock is
    released when its holder dies, regardless of pid reuse.
    """
    _, a, b = file_clients(stage)
    a.acquire()
    a.write()
    a.kill()
    reuse_pid(a.child.pid)
    stage.log("another program gets A's pid")

    if b.acquires(stage.limit(4)):
        b.write()
    else:
        stage.violation("the lock is never freed, because the dead holder's pid was reused")


def mount_small_disk(directory, *clients):
    """Mount a tmpfs in a namespace that the clients enter. Return its path for this process."""
    script = 'mount -t tmpfs -o size=256k,mode=0700 tmpfs "$0" && echo && exec sleep infinity'
    owner = process.background(
        "unshare",
        "-rm" if os.geteuid() else "-m",
        "sh",
        "-c",
        script,
        directory,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
    )
    with owner.stdout:
        if error := owner.stdout.readline().decode().strip():
            pytest.skip(f"needs root or user namespaces to mount a tmpfs: {error}")

    for client in clients:
        client.call("enter_mount_namespace", owner.pid)
    return Path(f"/proc/{owner.pid}/root{directory}")


@pytest.mark.full
@scenario(naive.FlockWithCounter, breaks=["plain"], naive_is_fenced=True)
def test_full_disk(stage):
    """The disk that stores the token counter fills up.

    The naive lock writes its counter to a new file and renames it over the old one. The disk is
    full, so the new file is empty. Tokens restart at 1.

    Myth: A rename is atomic, so the counter has either its old or its new value.

    Fact: The rename succeeds even if the write failed. pawl overwrites its counter, protects it
    with a checksum, and grants no lock if the write fails.
    """
    directory, a, b = file_clients(stage)
    log = mount_small_disk(directory, a, b) / "log"

    def take_turns(*clients):
        for client in clients:
            if client.acquires(stage.limit(3)):
                client.write()
                stage.linger()
                client.release()

    take_turns(a, b)
    with pytest.raises(OSError, match="No space"):
        log.write_bytes(bytes(1 << 20))
    full = stage.fault("disk", "a log fills the disk")
    take_turns(a)

    log.unlink()
    stage.end(full, "the log is removed, which frees disk space")
    take_turns(b, a)
