"""pawl.exe, and what the library refuses on Windows."""

import os
import time
from pathlib import Path
from subprocess import PIPE, STDOUT

import pytest
from harness.libpawl import Client, Invalid, Lost
from harness.process import SOURCE, background
from harness.servers import BACKENDS, Redis, Sentinel
from harness.timing import readable
from windows.wine import BIN, Worker, pawl_exe, pawl_exe_json, windows_path


@pytest.mark.backends("redis", "redlock", "postgresql", "postgresql-leases", "etcd")
def test_administrative_subcommands(backend):
    url, name = BACKENDS[backend]().url, "tâche * 語"
    pawl_exe("init", url)
    lock = Client(url).acquire(name)

    (listed,) = pawl_exe_json("who", "-u", url, name)
    assert listed["name"] == name and listed["held"]
    assert len(pawl_exe_json("ls", "-u", url)) == 1
    assert pawl_exe_json("doctor", url, status=None)
    assert int(pawl_exe_json("token", "show", url)[0]["last"]) >= lock.token
    if backend != "redlock":  # It cannot break a lock.
        pawl_exe("break", "-u", url, name)
        with pytest.raises(Lost):
            lock.verify()


def test_sentinel():
    url = Sentinel().url
    assert Worker(url).cycle() < Client(url).cycle()


@pytest.mark.backends("redis", "postgresql")
def test_fences_on_a_server(backend):
    url = BACKENDS[backend]().init().url
    pawl_exe("fence", "reset", url, "é", "--to", 7, "--create")
    assert '"lock":"é","token":"7"' in pawl_exe("fence", "show", "--json", url)


def test_watch_polls_at_its_interval(monkeypatch):
    server = Redis()
    monkeypatch.delenv("PAWL_CONFIG")
    watch = background(
        "wine", BIN / "pawl.exe", "watch", "--interval=1h", "-u", server.url, "n", stdout=PIPE
    )
    assert readable([watch.stdout], 60)
    before = server("INFO")["total_commands_processed"]
    time.sleep(1)
    assert server("INFO")["total_commands_processed"] == before + 1


@pytest.mark.parametrize(
    "command, advice",
    [
        ("run n true", "use a binding"),
        ("hold n", "use a binding"),
        ("demo", "use a binding"),
        ("release 1-2", "use a binding"),
        ("fence exec . -- true", "use a binding"),
        ("fence write f --lock n --token 1", "keep the data in SQLite"),
        ("fence show C:\\windows", "keep the data in SQLite"),
        ("fence reset . n --to 1", "keep the data in SQLite"),
        ("fence prune . --older-than 1h --ignore-locks", "keep the data in SQLite"),
        ("who -u mysql://127.0.0.1/db n", "another service"),
        ("who -u redis+unix:///run/redis.sock n", "use redis://HOST"),
    ],
)
def test_refusal_has_advice(command, advice):
    assert advice in pawl_exe(*command.split(), status=None)
    assert os.listdir() == ["config"]


def test_no_file_is_read_from_the_root_of_a_drive(directory, monkeypatch):
    """Any user can create such a path. Wine would read the file of Linux."""
    Path("secret").write_text("x")
    worker = Worker()
    with pytest.raises(Invalid, match="needs a drive"):
        worker("open", f"redis://127.0.0.1?password-file={directory}/secret")
    worker("open", f"redis://127.0.0.1?password-file=Z:{directory}/secret")

    for key in "passfile", "sslrootcert":
        with pytest.raises(Invalid, match=f"{key}: .* needs a drive"):
            worker("open", f"postgresql://127.0.0.1/db?sslmode=require&{key}=/etc/a")
    for name, url in [
        ("PGSERVICEFILE", "postgresql://127.0.0.1/db"),
        ("SSL_CERT_DIR", "postgresql://127.0.0.1/db?sslmode=verify-full"),
        ("SSL_CERT_FILE", Redis().url.replace("redis:", "rediss:")),
    ]:
        assert f"{name}: on Windows" in pawl_exe("ls", "-u", url, status=125, env={name: "/etc/a"})
    assert "PAWL_CONFIG: on Windows" in pawl_exe("ls", status=125, env={"PAWL_CONFIG": "\\a"})

    monkeypatch.delenv("PAWL_CONFIG")
    error = pawl_exe("ls", "-u", "@absent", status=125)
    assert error.endswith(" in C:\\users\\Zoë Łukasz\\.config\\pawl\\config\n")


def test_configuration_with_a_password_must_be_private():
    server = Redis()
    server("CONFIG", "SET", "requirepass", "pä55")
    Path("config").write_text(f"[p]\r\nurl = {server.url}\r\npassword = pä55\r\n")
    pawl_exe("ls", "-u", "@p")

    os.chmod("config", 0o644)
    assert "all users can read it" in pawl_exe("ls", "-u", "@p", status=125)


def test_password_in_an_argument_or_variable_is_used_but_not_shown():
    server = Redis()
    server("CONFIG", "SET", "requirepass", "s3cret")
    url = server.url.replace("//", "//:s3cret@")
    assert "s3cret" not in pawl_exe("who", "-v", "-u", url, "n", status=1)
    assert "s3cret" not in pawl_exe("who", "-v", "n", status=1, env={"PAWL_URL": url})


def test_only_utc_is_accepted_as_tz():
    worker = Worker("mem:")
    for zone in "<+03>-3", "Asia/Tokyo", "JST-9":
        worker("set", f"TZ={zone}")
        with pytest.raises(Invalid, match="unset TZ"):
            worker("period")
    worker("set", "TZ=UTC")
    assert worker("period").endswith("T00:00:00Z")


def test_periods_follow_the_system_zone(monkeypatch):
    monkeypatch.setenv("TZ", "Asia/Kolkata")  # Wine makes this the system's zone.
    worker = Worker("mem:")
    worker("set", "TZ")
    assert worker("period").endswith("T00:00:00+05:30")


def test_script_for_real_machines_runs():
    python, script = (
        Path(os.environ["PAWL_WINDOWS"], "python.exe"),
        SOURCE / "tests/windows/check_machine.py",
    )
    environment = os.environ | {"PYTHONPATH": windows_path(BIN)}
    arguments = windows_path(script), "--no-sleep", Redis().url
    process = background("wine", python, *arguments, env=environment, stdout=PIPE, stderr=STDOUT)

    # A service that Wine starts on demand keeps the pipe open.
    assert process.wait(300) == 0
    assert process.stdout.read1().count(b"ok      ") == 5
