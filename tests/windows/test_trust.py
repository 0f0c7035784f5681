"""The table of impostors. The public authority is in the system's store of certificates."""

import os
import shutil
from pathlib import Path

import pytest
from harness.impostors import LOGIN, TABLE, check_trust, create_files, impostor_for
from harness.libpawl import Error
from harness.process import run
from windows.wine import Worker

pytestmark = pytest.mark.xdist_group("store")


def add_to_store(worker, authority):
    run("openssl", "x509", "-in", f"{authority}.crt", "-outform", "der", "-out", "authority.der")
    worker("trust", "authority.der")


def connect(worker, url, variables):
    """Return the error of one attempt. The variables are set after the library has been loaded."""
    for name, value in variables.items():
        worker("set", f"{name}={value}")
    try:
        worker("open", url)
        return worker("who", "job")
    except Error as error:
        return str(error)
    finally:
        worker("open", "mem:")
        for name in variables:
            worker("set", name)


@pytest.fixture
def worker(monkeypatch):
    for name in "SSL_CERT_FILE", "SSL_CERT_DIR":
        monkeypatch.delenv(name, raising=False)
    return Worker()


@pytest.mark.backends(*(name for name in TABLE if name != "mysql"))
def test_url_talks_only_to_the_hosts_that_it_trusts(backend, worker):
    profile = Path(os.environ["WINEPREFIX"], "drive_c/users", os.environ["USER"])
    settings = profile / "AppData/Roaming/postgresql"

    def attempt(url, variables):
        if not Path("authority.der").exists():
            add_to_store(worker, "public")
        shutil.rmtree(settings, ignore_errors=True)
        if variables["HOME"] == "home":
            shutil.copytree("home/.postgresql", settings)
        others = {name: variables[name] for name in variables.keys() - {"HOME", "SSL_CERT_FILE"}}
        return connect(worker, url, others)

    check_trust(backend, attempt)


URLS = {
    "redis": (f"rediss://{LOGIN}?", "cacert"),
    "postgresql": (f"postgresql://{LOGIN}/app?sslmode=verify-full&", "sslrootcert"),
}


@pytest.mark.backends(*URLS)
def test_own_authority_replaces_the_store(backend, worker):
    """The name of its file is not ASCII."""
    create_files()
    add_to_store(worker, "public")
    shutil.copy("private.crt", "częściowy 証明.crt")
    start, key = URLS[backend]
    encoded = "cz%C4%99%C5%9Bciowy%20%E8%A8%BC%E6%98%8E.crt"

    for name, is_trusted in ("genuine", True), ("public-genuine", False):
        host = impostor_for(backend, name)
        url = start.replace("PORT", str(host.ports[0]))
        connect(worker, f"{url}{key}={encoded}", {})
        assert bool(host.take_heard()) == is_trusted
        connect(worker, url.rstrip("?&"), {"SSL_CERT_FILE": "private.crt"})
        assert bool(host.take_heard()) == is_trusted
