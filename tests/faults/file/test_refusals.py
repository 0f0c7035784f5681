"""The files, directories and URLs that the file: backend refuses, and that it leaves unchanged."""

import fcntl
import os
import resource
from pathlib import Path

import pytest
from harness.libpawl import FAILED, Client, Denied, Error, Invalid, Unsafe
from harness.process import Child, run
from harness.refusals import assert_keeps_failing
from harness.timing import PATIENCE, wait_until

NOBODY = 65534
FOREIGN = "pawl did not write it"
needs_root = pytest.mark.skipif(os.geteuid() != 0, reason="needs root")


def cycle(name="n"):
    Client("file:.").cycle(name, 0)


def assert_refused(fragment, name="n"):
    for wait in 0, PATIENCE:
        assert_keeps_failing(Unsafe, fragment, Client("file:.").acquire, name, wait)


def succeeds_as_nobody(function):
    def call():
        os.setgroups([])
        os.setgid(NOBODY)
        os.setuid(NOBODY)
        function()

    return Child(call).succeeds()


@pytest.mark.parametrize(
    "script, fragment",
    [
        ("ln -s target n", "symbolic link"),
        ("ln -s nothing n", "symbolic link"),
        ("mkfifo n", "not a regular file"),
        ("mkdir n", "is a directory"),
        ("ln target n", "more than one link"),
        ("ln -s target .pawl.tokens", "the token counter"),
        ("mkdir .pawl.tokens", "it is a directory"),
    ],
)
def test_links_and_special_files_are_refused(script, fragment):
    run("sh", "-c", f"touch target; {script}")
    assert_refused(fragment)
    assert not os.path.exists("nothing")


def test_creator_killed_before_removing_the_temporary_name_blocks_nobody():
    for _ in range(2):
        cycle()
        os.link("n", ".pawl.new.1")
        os.link(".pawl.tokens", ".pawl.new.2")

    os.link("n", "other")  # The temporary name does not excuse a further link.
    assert_refused("more than one link")


@pytest.mark.parametrize("content", ["#!/bin/sh\necho important\n", ""], ids=["script", "empty"])
def test_foreign_file_is_refused_unchanged(content):
    def state():
        status = script.stat()
        return script.read_text(), status.st_mode, status.st_mtime_ns, status.st_ctime_ns

    script = Path("job.sh")
    script.write_text(content)
    script.chmod(0o755)
    before = state()
    assert_refused("job.sh", "job.sh")
    with open(script) as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        assert_refused(FOREIGN, "job.sh")
    assert state() == before


def test_content_written_during_a_wait_is_preserved():
    cycle()
    waiting = []
    client = Client("file:.", observe=waiting.append)
    with open("n", "w") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        client.start()
        assert wait_until(lambda: waiting)[0].holder == ""
        file.write("4711\n")

    event = client.next_event(PATIENCE)
    assert (event.type, event.code) == (FAILED, Unsafe.code)
    assert Path("n").read_text() == "4711\n"


@pytest.mark.parametrize("operation", [fcntl.LOCK_UN, fcntl.LOCK_EX], ids=["free", "locked"])
def test_overwritten_lock_file_is_refused(operation):
    """This changes the inode that the client has cached."""
    client = Client("file:.")
    client.cycle()
    with open("n", "w") as file:
        print(4711, file=file, flush=True)
        fcntl.flock(file, operation)
        assert_keeps_failing(Unsafe, None, client.acquire)
    assert Path("n").read_text() == "4711\n"

    os.truncate("n", 0)
    client.cycle()


# Guarantees: file-30
@needs_root
def test_file_of_another_user_is_trusted_only_in_a_private_directory(directory):
    cycle()
    os.chown("n", NOBODY, -1)
    directory.chmod(0o1777)
    assert_refused(f"was made by user {NOBODY}")
    directory.chmod(0o700)
    cycle()


@needs_root
def test_public_directory_has_one_counter_per_user(directory):
    """The first user of the directory must not prevent others from getting tokens."""
    directory.chmod(0o1777)
    assert succeeds_as_nobody(cycle)
    cycle("own")
    assert os.path.exists(f".pawl.tokens.{NOBODY}") and os.path.exists(".pawl.tokens.0")
    assert_refused(f"was made by user {NOBODY}")
    assert succeeds_as_nobody(cycle)


@needs_root
def test_no_lock_file_is_created_if_the_counter_is_unusable(directory):
    directory.chmod(0o1777)
    run("install", "-m0", f"-o{NOBODY}", "/dev/null", f".pawl.tokens.{NOBODY}")
    assert succeeds_as_nobody(lambda: pytest.raises(Error, cycle))
    assert not os.path.exists("n")
    cycle()


def test_low_file_size_limit_is_refused():
    def limited():
        resource.setrlimit(resource.RLIMIT_FSIZE, (4096, 4096))
        with pytest.raises(Denied, match="ulimit -f"):
            cycle()

    assert Child(limited).succeeds()


@pytest.mark.parametrize(
    "url, fragment",
    [
        ("file://host/dir", "no host"),
        ("file://u@/x", "no host"),
        ("file:/x?nope=1", "nope"),
        ("file:/x?ttl=1", "ttl"),
    ],
)
def test_url_with_a_host_or_parameters_is_invalid(url, fragment):
    with pytest.raises(Invalid, match=fragment):
        Client(url)


def test_relative_directory_is_resolved_at_open(directory, monkeypatch):
    os.mkdir("sub dir", 0o700)
    client = Client("file:sub%20dir/")
    monkeypatch.chdir("/")
    client.acquire()
    assert Client(f"file:{directory}/sub%20dir").is_busy()
