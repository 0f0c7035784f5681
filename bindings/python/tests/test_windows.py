"""What differs on Windows. Other systems do not collect this file."""

import asyncio
import os
import re
import subprocess
import sys
from pathlib import Path

import pytest
from support import DEADLINE, MYSQL, ROOT, grant, in_event_loop, python, run_python

import pawl


@pytest.mark.parametrize(
    "path",
    [
        *map(Path, ["data", "data.lock", "a/b", "C:data", "C:/data", "/data", "//host/share/a"]),
        *["./data", ".\\data", "C:\\data", "c:/data", "\\data", "/data", "\\\\?\\C:\\data"],
    ],
    ids=repr,
)
def test_a_path_lock_is_refused_in_every_spelling(path):
    with pawl.Client("file:") as locks:
        for name in path, ["plain", path]:
            with pytest.raises(pawl.Unsupported, match="use a plain name"):
                locks.acquire(name, timeout=0)


def test_a_directory_fence_is_refused_and_the_lock_is_released(client, name, tmp_path):
    file, lock = tmp_path / "file", grant(name, 1)
    for use in (
        lambda: client.acquire(name, seal=tmp_path),
        lambda: pawl.seal(str(tmp_path), lock),
        lambda: pawl.fenced_replace(b"new", file, lock),
        lambda: asyncio.run(pawl.fenced_replace_async(b"new", file, lock)),
    ):
        with pytest.raises(pawl.Unsupported, match="keep the data in SQLite"):
            use()
    assert client.inspect(name) == [] and os.listdir(tmp_path) == []


def test_locks_on_mysql_are_refused():
    with pytest.raises(pawl.Unsupported, match="another service, such as Redis"):
        pawl.Client(MYSQL).connect()


def test_a_period_is_refused_with_a_rule_in_tz(monkeypatch):
    source = """
        try:
            pawl.Client("mem:").once("a", 60, print)
        except pawl.Error as error:
            print(error)
    """
    monkeypatch.setenv("TZ", "<+03>-3")
    assert "cannot read the time zone" in run_python(source)


def test_all_spellings_of_a_directory_have_the_same_locks(tmp_path, monkeypatch):
    directory, name = tmp_path / "Zoë 锁", "é锁🔒"
    directory.mkdir()
    monkeypatch.chdir(directory)
    with pawl.Client("file:.") as locks, locks.lock(name):
        for spelling in directory, directory.as_posix(), f"..\\{directory.name}":
            with pawl.Client(f"file:{spelling}") as other:
                assert other.try_acquire(name) is None
                assert other.leader(name).name == name


@pytest.mark.parametrize("url", ["file", "postgresql"], indirect=True)
def test_a_killed_process_frees_its_lock(url, name):
    source = "pawl.Client(url, ttl=3600).acquire(name); print('held'); sys.stdin.read()"
    with python(source, url=url, name=name) as holder, pawl.Client(url) as client:
        assert holder.stdout.readline() == "held\n"
        assert client.try_acquire(name) is None
        holder.kill()
        client.acquire(name, timeout=DEADLINE)


@in_event_loop
async def test_the_default_loop_learns_of_a_loss(url, name):
    assert isinstance(asyncio.get_running_loop(), asyncio.ProactorEventLoop)
    async with pawl.AsyncClient(url) as locks:
        with pytest.raises(pawl.LockLost):
            async with locks.lock(name, max_hold=0.5):
                await asyncio.Future()


@pytest.mark.parametrize("command", [["pawl"], [sys.executable, "-m", "pawl"]])
def test_the_package_has_the_command(command, tmp_path):
    def run(*arguments):
        result = subprocess.run([*command, *arguments], capture_output=True, encoding="utf-8")
        return result.returncode, result.stdout + result.stderr

    status, output = run("version")
    assert status == 0 and pawl.__version__ in output

    url, name = f"file:{tmp_path}", 'é "锁" 🔒'
    with pawl.Client(url) as locks, locks.lock(name, label="Zoë"):
        status, output = run("who", "-u", url, name)
    assert status == 0 and "Zoë" in output

    status, output = run("run", "-u", url, "a", "--", "hostname")
    assert status != 0 and "Linux" in output


def test_the_examples_of_the_projects_readme_run_unchanged(tmp_path, monkeypatch):
    readme = (ROOT / "README.md").read_text("utf-8")
    monkeypatch.chdir(tmp_path)
    output = "".join(map(run_python, re.findall(r"```python\n(.*?)```", readme, re.DOTALL)))
    assert "rendering page 2" in output and "wrote with token" in output
