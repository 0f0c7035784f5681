import importlib.metadata
import importlib.resources
import re
import sqlite3
import subprocess
import sys

import psycopg
import pytest
import redis
from support import DEADLINE, POSTGRESQL, README, REDIS, ROOT, run_python

import pawl


@pytest.fixture
def balances():
    with psycopg.connect(POSTGRESQL, autocommit=True) as db:
        db.execute("CREATE TABLE accounts (id bigint PRIMARY KEY, balance bigint NOT NULL)")
        db.execute("INSERT INTO accounts VALUES (7, 100), (8, 100)")
        yield lambda: dict(db.execute("SELECT id, balance FROM accounts"))
        db.execute("DROP TABLE accounts")


def test_the_package_has_its_version_and_type_hints():
    assert importlib.metadata.version("pawl") == pawl.__version__
    for file in ("py.typed", "_native.pyi"):
        assert importlib.resources.files(pawl).joinpath(file).is_file()


def test_the_extension_contains_libpawl_and_exports_only_its_entry_point():
    def examine(*command):
        return subprocess.check_output([*command, pawl._native.__file__], text=True)

    assert "libpawl" not in examine("ldd")
    assert examine("nm", "--dynamic", "--defined-only", "-j").split() == ["PyInit__native"]


def test_the_readme_runs(tmp_path, monkeypatch):
    # A block that starts with a file name belongs to test_django.py.
    source = "".join(re.findall(r"```python\n(?!#)(.*?)```", README, re.DOTALL))
    source = source.replace("redis://localhost", REDIS).replace('("file:")', '("file:.")')
    monkeypatch.chdir(tmp_path)

    assert run_python(source).count("token") == 2
    assert sqlite3.connect("shop.db").execute("SELECT item FROM orders").fetchall() == [("tea",)]
    assert redis.from_url(REDIS).get("{stock}:tea") == b"9"


def test_the_package_imports_no_client_library():
    libraries = {"asyncpg", "django", "psycopg", "psycopg2", "pymysql", "redis", "sqlalchemy"}
    assert libraries.isdisjoint(run_python("print(*sys.modules)").split())


def test_concurrent_payments_do_not_overdraw_an_account(balances):
    command = [sys.executable, ROOT / "examples/payment.py", REDIS, POSTGRESQL, "7", "40"]
    payments = [subprocess.Popen(command) for _ in range(3)]
    assert sorted(payment.wait(DEADLINE) for payment in payments) == [0, 0, 1]
    assert balances()[7] == 20
