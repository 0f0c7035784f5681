import importlib.metadata
import importlib.resources
import re
import subprocess
import sys
from pathlib import Path

import psycopg
import pytest
from support import DEADLINE, POSTGRESQL, REDIS, run_python

import pawl

ROOT = Path(__file__).resolve().parents[3]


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


def test_the_readme_runs(balances):
    readme = (ROOT / "bindings/python/README.md").read_text()
    source = "".join(re.findall(r"```python\n(.*?)```", readme, re.DOTALL))
    source = source.replace("redis://localhost", REDIS)
    source = source.replace("postgresql://localhost/shop", POSTGRESQL)

    assert run_python(source).count("token") == 2
    assert balances() == {7: 90, 8: 90}


def test_concurrent_payments_do_not_overdraw_an_account(balances):
    command = [sys.executable, ROOT / "examples/payment.py", REDIS, POSTGRESQL, "7", "40"]
    payments = [subprocess.Popen(command) for _ in range(3)]
    assert sorted(payment.wait(DEADLINE) for payment in payments) == [0, 0, 1]
    assert balances()[7] == 20
