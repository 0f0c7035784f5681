"""Passwords, on every backend."""

import pytest
from harness.libpawl import Client, Denied
from harness.proxy import Proxy


def test_only_the_right_password_is_accepted(service):
    service.set_password(service.password)
    client = Client(service.login_url(service.password))
    client.connect()
    client.cycle()

    for operation in Client.connect, Client.acquire, Client.inspect:
        with pytest.raises(Denied, match="127.0.0.1") as error:
            operation(Client(service.login_url("mistyped")))
        assert "mistyped" not in str(error.value)


def test_client_follows_a_rotated_password_file(service, directory):
    file = directory / "password"
    file.touch(0o600)
    file.write_text(service.password + "\n")
    service.set_password(service.password)
    proxy = Proxy(service)
    client = Client(service.login_url(file, proxy.url))
    lock = client.acquire()

    file.write_text("changed\n")
    service.set_password("changed")
    with pytest.raises(Denied):
        Client(service.login_url(service.password)).connect()

    proxy.cut()
    if service.has_leases:
        lock.verify()
        lock.release()
    assert client.cycle("next" if not service.has_leases else "n") > lock.token
