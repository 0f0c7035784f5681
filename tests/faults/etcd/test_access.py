"""TLS, client certificates, permissions and logins that expire."""

from pathlib import Path

import functools
import pytest
from harness.command import make_certificate, pawl
from harness.libpawl import DEGRADED, Client, Denied, Invalid, Unreachable
from harness.process import run
from harness.proxy import Proxy
from harness.refusals import assert_keeps_failing
from harness.servers import Etcd, etcd_cluster
from harness.timing import FULL, PATIENCE, TTL, wait_until


@pytest.fixture
def certificates():
    make_certificate("ca")
    make_certificate("server", "subjectAltName=IP:127.0.0.1,DNS:localhost", authority="ca")


def tls_member(name, *options, start=True):
    path = Path(name).resolve()
    return Etcd(f"--cert-file={path}.crt", f"--key-file={path}.key", *options, start=start)


def assert_refused(url, error, message):
    client = functools.cache(lambda: Client(url))  # An invalid URL is refused here.
    assert "p@:" not in assert_keeps_failing(error, message, lambda: client().acquire(wait=0))


# Guarantees: etcd-17
def test_tls_verifies_the_server(certificates, etcd):
    make_certificate("other", "subjectAltName=DNS:lock.test", authority="ca")
    port, other = tls_member("server").port, tls_member("other").port
    Client(f"etcds://127.0.0.1:{port}?cacert=ca.crt").cycle()
    Client(f"etcds://localhost:{port}?cacert=ca.crt").cycle()
    Client(f"etcds://127.0.0.1:{other}?cacert=ca.crt&server-name=lock.test").cycle()
    Client(f"etcds://127.0.0.1:{port}?cacert=server.crt").cycle()
    Client(f"etcds://127.0.0.1:{other}?tls-verify=off").cycle()

    # Each endpoint is verified against its own host name.
    Client(f"etcds://127.0.0.1:{other},localhost:{port}?cacert=ca.crt").cycle()

    run(
        "openssl", "pkey", "-in", "other.key", "-aes128", "-passout", "pass:x1y2", "-out", "aes.key"
    )
    for url, error, message in [
        (f"etcds://127.0.0.1:{other}?cacert=ca.crt", Denied, "not accepted for '127.0.0.1'"),
        (f"etcd://127.0.0.1:{port}", Unreachable, "TLS"),
        (f"etcds://{etcd.address}?cacert=ca.crt", Unreachable, "TLS"),
        (f"etcd://127.0.0.1:{port}?cacert=ca.crt", Invalid, "write etcds://"),
        (f"etcds://127.0.0.1:{port}?cert=other.crt&key=aes.key", Invalid, "is encrypted"),
    ]:
        assert_refused(url, error, message)


# Guarantees: etcd-17
def test_mutual_tls_requires_a_valid_client_certificate(certificates, directory):
    make_certificate("client", "extendedKeyUsage=clientAuth", authority="ca")
    make_certificate("self", "extendedKeyUsage=clientAuth")
    etcd = tls_member("server", f"--trusted-ca-file={directory}/ca.crt", "--client-cert-auth")
    url = f"etcds://{etcd.address}?cacert="
    Client(f"{url}ca.crt&cert=client.crt&key=client.key").cycle()

    for files, error, message in [
        ("ca.crt", Denied, "refused the TLS connection"),
        ("ca.crt&cert=self.crt&key=self.key", Denied, "refused the TLS connection"),
        ("ca.crt&cert=client.crt&key=none.key", Invalid, "none.key: No such file"),
        ("none.crt", Invalid, "none.crt: No such file"),
        ("ca.crt&cert=client.crt&key=self.key", Invalid, "private key"),
    ]:
        assert_refused(url + files, error, message)


@pytest.mark.slow
def test_tls_failover_verifies_the_name_of_each_member(certificates):
    """Each certificate is valid only for the host name that the URL uses for its member."""
    make_certificate("address", "subjectAltName=IP:127.0.0.1", authority="ca")
    make_certificate("name", "subjectAltName=DNS:localhost", authority="ca")
    members = etcd_cluster(
        [
            tls_member(name, "--heartbeat-interval=200", "--election-timeout=2000", start=False)
            for name in ["address", "name", "name"]
        ]
    )
    endpoints = [
        f"{host}:{member.port}"
        for host, member in zip(["127.0.0.1", "localhost", "localhost"], members)
    ]

    # A member that is killed before it has joined the cluster may never rejoin it.
    for endpoint in endpoints:
        Client(f"etcds://{endpoint}?cacert=ca.crt").cycle()
    for host, member in zip(["localhost", "127.0.0.1"], members):
        assert_refused(
            f"etcds://{host}:{member.port}?cacert=ca.crt", Denied, f"not accepted for '{host}'"
        )

    url = f"etcds://{','.join(endpoints)}/locks/?cacert=ca.crt"
    for i, member in enumerate(members):
        member.kill()
        Client(url).cycle()
        report = pawl("doctor", "-w", "60s", "-u", url, status=None)
        assert endpoints[i or 1] in report and "not accepted" not in report
        member.start()


def hand_over(lock, client, after):
    """Queue a waiter, hold the lock for a while, and see the waiter get it."""
    waiter = client.start()
    wait_until(lambda: len(lock.client.inspect()) == 2)
    assert lock.stays_held(after)
    lock.release()
    waiter.await_grant().release()


@pytest.mark.slow
def test_renewal_and_handover_work_over_tls(certificates):
    url = f"etcds://{tls_member('server').address}?cacert=ca.crt"
    hand_over(Client(url, TTL).acquire(), Client(url, TTL), after=TTL + 0.5)


def with_authentication(*options):
    """Return a member, and a URL for its user "app"."""
    etcd = Etcd(*options)
    etcd.add_users()
    etcd.enable_authentication()
    return etcd, etcd.login_url(etcd.password)


def jwt_option():
    run("openssl", "genrsa", "-out", "jwt.key", 4096 if FULL else 2048)
    run("openssl", "rsa", "-in", "jwt.key", "-pubout", "-out", "jwt.pub")
    key = Path("jwt").resolve()
    return f"--auth-token=jwt,pub-key={key}.pub,priv-key={key}.key,sign-method=RS256,ttl=3s"


# Guarantees: etcd-16
@pytest.mark.slow
@pytest.mark.parametrize("kind", ["simple", pytest.param("jwt", marks=pytest.mark.full)])
def test_expired_login_is_renewed(kind):
    _, url = with_authentication(jwt_option() if kind == "jwt" else "--auth-token-ttl=2")
    holder, waiter = Client(url, TTL), Client(url, TTL)
    lock = holder.acquire()
    assert lock.stays_held(4)
    lock.verify()

    # The waiter's login expires during its wait. In the second round, the login of the watch stream
    # has expired before the watch is created.
    hand_over(lock, waiter, after=3.5)
    hand_over(holder.acquire(), waiter, after=3.5)


# Guarantees: etcd-16
@pytest.mark.slow
@pytest.mark.parametrize("change", ["new user", "new password"])
def test_lock_survives_a_change_that_invalidates_its_login(change, directory):
    etcd, _ = with_authentication(*[jwt_option()] if change == "new user" else [])
    file = directory / "password"
    file.touch(0o600)
    file.write_text(etcd.password)
    lock = Client(etcd.login_url(file), TTL).acquire()

    if change == "new user":
        etcd.call("auth/user/add", name="another", password="x")
        lock.verify()
    else:
        file.write_text("changed")
        etcd.set_password("changed")
    assert lock.stays_held(TTL + 1)
    lock.release()


# Guarantees: etcd-16
def test_lock_survives_enabling_authentication(etcd):
    etcd.add_users()
    holder, other = (Client(etcd.login_url(etcd.password)) for _ in range(2))
    lock = holder.acquire()
    other.cycle("m")

    etcd.enable_authentication()
    lock.verify()
    assert other.is_busy()
    hand_over(lock, other, after=0.2)


# Guarantees: etcd-16
@pytest.mark.slow
def test_renewal_does_not_log_in_first():
    """After a member fails, simultaneous logins can be slow enough for leases to expire."""
    etcd, _ = with_authentication()
    proxy = Proxy(etcd)
    lock = Client(etcd.login_url(etcd.password, proxy.url), TTL).acquire()

    # A renewal that tried to log in would now fail. So does one on a newer server, which requires
    # a login to list the keys of a lease.
    etcd.call("auth/user/delete", name="app")
    proxy.cut()
    if etcd.version < (3, 4, 26):
        assert lock.stays_held(TTL + 1)
    else:
        assert lock.lost_within(PATIENCE)


# Guarantees: etcd-7
@pytest.mark.slow
def test_holder_whose_user_is_deleted_notices_a_break():
    """The holder can neither watch nor read its key, but etcd before 3.5.28 renews its lease."""
    etcd, url = with_authentication()
    lock = Client(url, TTL).acquire()

    etcd.call("auth/user/delete", name="app")
    etcd.delete()
    assert lock.lost_within(TTL)


def test_login_errors_say_what_to_do():
    etcd, url = with_authentication()
    etcd.call("auth/user/add", name="no-role", password="x")
    for bad_url, error, message in [
        (
            etcd.login_url("wrong"),
            Denied,
            "cannot log in as 'app': etcdserver: authentication failed",
        ),
        (etcd.url, Denied, "user name is empty.*add credentials to the URL: etcd://user:password@"),
        (etcd.url.replace("//", "//no-role:x@"), Denied, "readwrite on the prefix"),
        (url.replace("/locks/", "/elsewhere/"), Denied, "readwrite on the prefix /elsewhere/"),
        (etcd.url.replace("//", "//app@"), Invalid, "must be given together"),
    ]:
        assert_refused(bad_url, error, message)


def test_permission_errors_name_the_operation():
    etcd, url = with_authentication()
    client = Client(url)
    lock = client.acquire()
    other = client.acquire("k")
    etcd.call("auth/role/revoke", "/locks/", role="locks")

    for operation, call in {
        "verify 'n'": lock.verify,
        "release 'k'": other.release,
        "acquire 'm'": lambda: client.acquire("m", wait=0),
        "inspect 'n'": client.inspect,
        "list locks": lambda: client.inspect(None),
        "break 'n'": client.break_lock,
        "read the token counter": client.tokens,
        "advance the token counter": client.advance_tokens,
    }.items():
        with pytest.raises(Denied, match=f"{etcd.address}: cannot {operation}: etcdserver: "):
            call()


@pytest.mark.slow
def test_timeout_errors_name_the_operation(etcd):
    messages = []
    lock = Client(
        etcd.url, 18, lambda event: event.type == DEGRADED and messages.append(event.message)
    ).acquire()
    etcd.pause()

    wait_until(lambda: messages)
    assert ": cannot renew the lease: the server did not reply in time (" in messages[0]
    with pytest.raises(Unreachable, match=r"cannot confirm the release: .* did not reply in time"):
        lock.release(wait=0.9)
    etcd.resume()
