"""What the contract does not cover of file: on Windows."""

import contextlib
import hashlib
import os
import struct
import time
from pathlib import Path

import pytest
from harness.command import pawl
from harness.libpawl import Busy, Denied, Invalid, Lost, Unsafe, Unsupported
from harness.process import run
from harness.timing import wait_until
from windows.wine import Worker, pawl_exe, pawl_exe_json, windows_path

COUNTER = Path(".pawl.tokens")
URL = "file:."


def entries(name="n"):
    (lock,) = pawl_exe_json("who", "-u", URL, name, status=None)
    return lock["holders"], lock["waiters"]


def read_counter():
    return struct.unpack("<16s3Q8x", COUNTER.read_bytes())


def write_counter(*fields):
    data = struct.pack("<16s3Q", *fields)
    with COUNTER.open("r+b") as file:
        file.write(data + hashlib.sha256(data).digest()[:8])


@contextlib.contextmanager
def cannot_create_files():
    forbid, allow = ("chattr +i", "chattr -i") if os.geteuid() == 0 else ("chmod -w", "chmod +w")
    run(*forbid.split(), ".")
    try:
        yield
    finally:
        run(*allow.split(), ".")


def test_lock_and_record_end_with_their_process():
    name = "rapport 日本語/é?*"
    holder, waiter = Worker(URL), Worker(URL)
    token = holder("acquire", name)
    with pytest.raises(Busy, match="worker.exe .*Zoë Łukasz"):
        waiter("try", name)

    waiter.send("acquire", name)
    wait_until(lambda: entries(name)[1])
    assert [each["token"] for each in entries(name)[0]] == [token]
    holder.kill()
    assert int(waiter.receive()) > int(token)

    waiter.kill()
    wait_until(lambda: entries(name) == ([], []))
    assert "is free" in pawl_exe("who", "-u", URL, name, status=1)


def test_names_that_differ_in_case_or_are_reserved_are_separate_locks():
    first, second = Worker(URL), Worker(URL)
    for one, other in ("job", "JOB"), ("NUL", "CON"), ("a.", "a"):
        first("try", one)
        second("try", other)


def test_starving_waiter_gets_the_next_turn():
    holder, waiter = Worker(URL), Worker(URL)
    holder("acquire", "n")
    waiter.send("acquire", "n")
    wait_until(lambda: entries()[1])
    time.sleep(2)  # It must have polled after STARVING_MS.

    holder("release")
    with pytest.raises(Busy):
        holder("try", "n")
    waiter.receive()


def test_record_that_a_power_failure_has_left_is_removed():
    holder = Worker(URL)
    holder("acquire", "n")
    (record,) = Path().glob(".pawl.record.*")
    content = record.read_bytes()
    holder("release")

    record.write_bytes(content)
    assert entries() == ([], [])
    assert not record.exists()


def test_holder_that_cannot_be_listed_gets_no_lock():
    """Otherwise `pawl who` would call a held lock free."""
    worker = Worker(URL)
    worker.cycle()
    with cannot_create_files(), pytest.raises(Denied, match="record the holder"):
        worker("try", "n")
    Worker(URL)("try", "n")


def test_tokens_rise_after_a_power_failure():
    """The counter is ahead of the clock, and every write after the last flush is lost."""
    pawl_exe("token", "advance", URL, "--to", time.time_ns() // 1000 + 3600 * 10**6)
    worker = Worker(URL)
    worker.cycle()
    durable = read_counter()
    tokens = [worker.cycle() for _ in range(10)]
    assert read_counter()[3] == durable[3] >= tokens[-1]

    worker.kill()
    write_counter(*durable)
    assert Worker(URL).cycle() > tokens[-1]


def test_many_connections_keep_the_counter_near_the_clock():
    worker = Worker()
    for _ in range(50):
        worker("open", URL)
        assert worker.cycle() - time.time_ns() // 1000 < 200_000


def test_damaged_counter_is_refused_and_kept():
    Worker(URL).cycle()
    damaged = COUNTER.read_bytes()[:20] + b"?" + COUNTER.read_bytes()[21:]
    COUNTER.write_bytes(damaged)
    with pytest.raises(Unsafe, match="damaged"):
        Worker(URL).cycle()
    assert COUNTER.read_bytes() == damaged


def test_linux_and_windows_refuse_each_others_directories():
    os.mkdir("linux")
    pawl("run", "-u", "file:linux", "n", "true")
    with pytest.raises(Unsafe, match="from Linux"):
        Worker("file:linux").cycle()

    Worker(URL).cycle()
    assert "another layout" in pawl("run", "-u", URL, "n", "true", status=119)


def test_directory_and_lock_file_cannot_be_renamed_while_in_use():
    os.mkdir("locks")
    Worker("file:locks")("acquire", "n")
    for path in "locks", "locks/.pawl.tokens":
        with pytest.raises(Busy):
            Worker()("rename", path)
    assert not os.path.exists("renamed")


def test_changed_link_loses_the_lock():
    for name in "old", "new":
        os.mkdir(name)
    os.symlink("old", "locks")
    holder = Worker("file:locks")
    holder("acquire", "n")

    os.unlink("locks")
    os.symlink("new", "locks")
    Worker("file:locks")("acquire", "n")
    with pytest.raises(Lost):
        holder("verify")
    with pytest.raises(Unsafe, match="replaced"):
        holder("try", "other")


def test_all_spellings_of_a_directory_have_one_lock(directory):
    name = "verrous é 語" + "/long" * 35  # with a file name, it exceeds MAX_PATH
    os.makedirs(name)
    path = windows_path(name).replace("\\", "/").replace(" ", "%20")
    Worker(f"file:{path}")("acquire", "n")

    rival = Worker()
    for rest in (
        "/" + path,
        "///" + path,
        path.replace("/", "\\"),
        path.upper(),
        name.replace(" ", "%20"),
    ):
        rival("open", f"file:{rest}")
        with pytest.raises(Busy):
            rival("try", "n")


def test_other_directories_are_refused():
    worker = Worker()
    for rest in "/tmp", "///tmp", "\\tmp", "C:dir", "C:/dir:stream", "//server/share":
        with pytest.raises(Invalid, match="write file:C:/DIR"):
            worker("open", f"file:{rest}")

    worker("open", "file:missing")
    with pytest.raises(Denied, match="create it first"):
        worker.cycle()
    worker("open", "file:\\\\localhost\\share")
    with pytest.raises(Unsafe, match="fixed local drive"):
        worker.cycle()


@pytest.mark.parametrize("letter", "nr")  # see wine.sh
def test_network_and_removable_drives_are_refused(letter):
    with pytest.raises(Unsafe, match="fixed local drive"):
        Worker(f"file:{letter}:/").cycle()


def test_path_locks_are_refused_in_every_spelling():
    worker = Worker("file:")
    for name in "./a", "../a", "/a", ".\\a", "a\\b", "C:/a", "c:\\a", "\\\\h\\a", "a.lock", "A.PID":
        with pytest.raises(Unsupported, match="no path locks on Windows; use a plain name"):
            worker("try", name)
    worker.cycle("a:1/b")
    assert "C:\\users\\Zoë Łukasz\\.local\\state\\pawl" in pawl_exe("doctor")


def test_doctor_warns_if_all_users_can_write(directory):
    def permissions():
        findings = pawl_exe_json("doctor", "file:locks", status=None)
        return next(each["level"] for each in findings if each["id"] == "F02")

    os.mkdir("locks", 0o700)
    assert permissions() == "ok"
    os.chmod("locks", 0o777)
    assert permissions() == "warning"
