"""Go has its own TLS. A URL must mean the same as in the command, or be refused."""

import contextlib
import os
import ssl

import pytest
from harness import go
from harness.command import make_certificate
from harness.impostors import LOGIN, check_trust, create_files, impostor_for
from harness.libpawl import Client, Denied, Error, Invalid, Unreachable
from harness.process import scope
from harness.servers import Etcd, PostgreSQL, Redis


def open_client(url, env=None):
    return go.Client(os.environ["PAWL_GO_REMOTE"], url, env=env)


def test_url_talks_only_to_the_hosts_that_it_trusts(backend, monkeypatch):
    for name in "SSL_CERT_FILE", "SSL_CERT_DIR":
        monkeypatch.delenv(name, raising=False)

    def connect(url, variables):
        with scope(), pytest.raises(Error) as error:
            open_client(url, os.environ | variables).inspect()
        return str(error.value)

    check_trust(backend, connect)


VERIFYING = {
    "redis": f"rediss://{LOGIN}?cacert=private.crt",
    "postgresql": f"postgresql://{LOGIN}/app?sslmode=verify-full&sslrootcert=private.crt",
    "mysql": f"mysql://{LOGIN}/app?ssl-ca=private.crt",
}


@pytest.mark.backends(*VERIFYING)
def test_old_tls_is_refused(backend):
    create_files()
    impostor = impostor_for(backend, "genuine")
    for version in ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_1:
        impostor.limit_tls(version)
        with contextlib.suppress(Error):
            open_client(impostor.fill_in(VERIFYING[backend])).inspect()
        assert bool(impostor.take_heard()) == (version == ssl.TLSVersion.TLSv1_2)


def test_redis_with_a_client_certificate_or_a_socket(directory):
    make_certificate("server")
    make_certificate("other")
    redis = Redis()
    os.link("server.crt", "ca.crt")
    url = f"rediss://127.0.0.1:{redis.listen_with_tls(directory)}?cacert=server.crt"

    tokens = [
        open_client(url + "&cert=server.crt&key=server.key").cycle(),
        Client(redis.url).cycle(),
        open_client(f"redis+unix://{redis.socket}").cycle(),
    ]
    assert tokens == sorted(set(tokens))

    for wrong, error, advice in [
        (url, Denied, "cert"),
        (url + "&cert=other.crt&key=other.key", Denied, "cert"),
        (url + "&cert=server.crt&key=other.key", Invalid, "server.crt"),
        (url.replace("=server", "=other"), Denied, "check the cacert"),
        (f"rediss://127.0.0.1:{PostgreSQL().port}", Unreachable, "redis://"),
    ]:
        with pytest.raises(error, match=advice):
            open_client(wrong).acquire(wait=0)


def test_etcd_with_a_client_certificate():
    certificate, key = make_certificate("server")
    files = f"--cert-file={certificate}", f"--key-file={key}", f"--trusted-ca-file={certificate}"
    etcd = Etcd(*files, "--client-cert-auth")
    url = f"etcds://{etcd.address}?cacert=server.crt&cert=server.crt&key=server.key"
    assert open_client(url).cycle() < Client(url).cycle()


def test_settings_of_libpq_are_applied_or_refused():
    server = PostgreSQL()
    Client(server.url).init()
    server.enable_tls(*make_certificate("server"))
    server.set_password("S3CRET")
    url = f"postgresql://app:S3CRET@127.0.0.1:{server.port}/postgres"
    url += "?sslmode=verify-full&sslrootcert=server.crt&"

    for setting in "channel_binding=require", "tcp_user_timeout=9000", "sslsni=0":
        assert open_client(url + setting).cycle()
    for setting, advice in [
        ("sslcrl=server.crt", "revocation"),
        ("sslcrldir=.", "revocation"),
        ("sslkeylogfile=keys", "sslkeylogfile"),
        ("sslcertmode=require", "certificate"),
        ("gssencmode=require", "GSSAPI"),
    ]:
        with pytest.raises(Error, match=advice):
            open_client(url + setting).acquire(wait=0)

    with pytest.raises(Error, match="revocation"):
        open_client(url.replace("server.crt", "system") + "sslcrl=server.crt").acquire(wait=0)
