import importlib.metadata
import importlib.resources
import re
import sqlite3
import subprocess
import sys
from pathlib import Path

import pytest
import redis
from support import README, REDIS, ROOT, WINDOWS, run_python

import pawl

# A block that starts with a file name has its own test.
EXAMPLES = "".join(re.findall(r"```python\n(?!#)(.*?)```", README, re.DOTALL))


def test_the_package_has_its_version_and_type_hints():
    assert importlib.metadata.version("pawl-lock") == pawl.__version__
    for file in ("py.typed", "_native.pyi"):
        assert importlib.resources.files(pawl).joinpath(file).is_file()


def test_the_package_has_its_licence():
    assert "LICENSE" in [file.name for file in importlib.metadata.files("pawl-lock")]


@pytest.mark.posix("a shell, and pawl run")
@pytest.mark.parametrize(
    "command", [[Path(sys.executable).with_name("pawl")], [sys.executable, "-m", "pawl"]]
)
def test_the_package_has_the_command(command):
    subprocess.run([ROOT / "tests/package/entry-point", *command], check=True)


@pytest.mark.posix("ldd and nm")
def test_the_extension_contains_libpawl_and_exports_only_its_entry_point():
    def examine(*command):
        return subprocess.check_output([*command, pawl._native.__file__], text=True)

    assert "libpawl" not in examine("ldd")
    assert examine("nm", "--dynamic", "--defined-only", "-j").split() == ["PyInit__native"]


def test_the_interpreter_loads_its_own_openssl_first():
    trace = subprocess.check_output(
        [sys.executable, "-X", "importtime", "-c", "import pawl"], stderr=subprocess.STDOUT
    ).split()
    assert trace.index(b"_ssl") < trace.index(b"pawl._native")


@pytest.mark.parametrize(
    "disguise, message",
    [
        ("sys.platform = 'win32'", "only a wheel"),
        ("sysconfig.get_config_vars()['Py_GIL_DISABLED'] = 1", "free-threaded"),
    ],
)
def test_the_build_explains_an_unsupported_platform(disguise, message):
    source = f"import sys, sysconfig; sys.platform = 'linux'; {disguise}; import backend"
    command = [sys.executable, "-B", "-c", source]
    result = subprocess.run(command, cwd=ROOT / "bindings/python", capture_output=True, text=True)
    assert result.returncode == 1 and message in result.stderr


def test_the_readme_has_correct_types_and_a_url_is_not_a_connection(tmp_path):
    source = EXAMPLES + 'pawl.install("postgresql://db")  # type: ignore[arg-type]'
    command = ["mypy", "--check-untyped-defs", "--warn-unused-ignores", "-c", source]
    subprocess.run([sys.executable, "-m", *command], cwd=tmp_path, check=True)


def test_the_current_lock_and_an_outcome_are_typed(tmp_path):
    source = """import pawl
pawl.current_lock().tokn  # type: ignore[attr-defined]
ticket: str = pawl.current_lock().detach(60)
blocking: pawl.Lock = pawl.current_lock()
async def work() -> pawl.AsyncLock:
    await pawl.current_lock().verify()
    return pawl.current_lock()
outcome = pawl.Client("mem:").once("a", 60, lambda lock, period: 1)
outcome.value + 1  # type: ignore[operator]
if outcome:
    outcome.value + 1
"""
    command = ["mypy", "--strict", "-c", source]
    subprocess.run([sys.executable, "-m", *command], cwd=tmp_path, check=True)


def test_the_readme_runs(tmp_path, monkeypatch):
    source = EXAMPLES.replace("redis://localhost", REDIS).replace('("file:")', '("file:.")')
    if WINDOWS:  # the last example fences a directory
        source = source.partition("from pathlib import Path")[0]
    monkeypatch.chdir(tmp_path)

    assert run_python(source).count("token") == 3
    orders = sqlite3.connect("shop.db").execute("SELECT * FROM orders, receipts").fetchall()
    assert orders == [("tea", 1)]
    assert WINDOWS or (tmp_path / "counter").read_text() == "1"
    assert redis.from_url(REDIS).get("{stock}:tea") == b"9"


def test_the_test_in_the_readme_passes():
    (source,) = re.findall(r"```python\n# test_report.py\n(.*?)```", README, re.DOTALL)
    exec(source + "test_report()", {})


def test_the_package_imports_no_client_library():
    libraries = {"asyncpg", "django", "psycopg", "psycopg2", "pymysql", "redis", "sqlalchemy"}
    libraries |= {"eventlet", "gevent", "prometheus_client"}
    assert libraries.isdisjoint(run_python("print(*sys.modules)").split())
