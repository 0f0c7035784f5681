"""TLS, handshakes that fail, and clocks. tests/command/mysql.bats has the other cases."""

import os
from pathlib import Path

import pytest
from harness.command import make_certificate, pawl, skewed_environment
from harness.process import run
from harness.proxy import Proxy
from harness.servers import MySQL


@pytest.fixture
def mysql():
    certificate, key = make_certificate("server")
    return MySQL(f"--ssl-cert={certificate}", f"--ssl-ca={certificate}", f"--ssl-key={key}").init()


def works(url, **options):
    pawl("run", "-u", url, "job", "true", **options)


def fails(status, message, url, **options):
    output = pawl("run", "-n", "-u", url, "job", "touch", "ran", status=status, **options)
    assert message in output and "secret" not in output and not Path("ran").exists()


def test_tls_verifies_the_server_unless_the_url_says_otherwise(mysql):
    make_certificate("other")
    for user, requirement in ("secure", "SSL"), ("certified", "X509"):
        mysql(
            f"CREATE USER {user} IDENTIFIED BY 'secret' REQUIRE {requirement};"
            f"GRANT ALL ON test.* TO {user}"
        )

    url = mysql.url.replace("//pawl", "//secure")
    for query in [
        "",
        "?ssl-mode=REQUIRED",
        "?ssl-ca=server.crt",
        "?sslaccept=accept_invalid_certs",
        "?sslcert=server.crt&sslaccept=strict",
        "?useSSL=true&requireSSL=true&verifyServerCertificate=false",
    ]:
        works(url + query)
    works(f"{url}?ssl=true", env=os.environ | {"SSL_CERT_FILE": "server.crt"})

    for query in [
        "ssl=true",
        "useSSL=true",
        "sslaccept=strict",
        "ssl-ca=other.crt",
        'ssl={"rejectUnauthorized":true}',
        "sslMode=VERIFY_CA&ssl-ca=other.crt",
    ]:
        fails(125, "write ssl-ca=FILE", f"{url}?{query}")
    fails(125, "requires TLS", f"{url}?ssl-mode=disabled")
    fails(125, "cannot read missing.crt", f"{url}?ssl-ca=missing.crt")

    # The certificate names only the address.
    by_name = url.replace("127.0.0.1", "localhost") + "?ssl-ca=server.crt"
    fails(125, "certificate for this host", by_name)
    works(f"{by_name}&ssl-mode=verify-ca")

    url = mysql.url.replace("//pawl", "//certified") + "?ssl-ca=server.crt"
    fails(125, "Access denied", url)
    works(f"{url}&ssl-cert=server.crt&ssl-key=server.key")

    # OpenSSL would read the passphrase from the standard input.
    run("openssl", "pkey", "-in", "server.key", "-aes128", "-passout", "pass:phrase", "-out", "aes")
    fails(None, "", f"{url}&ssl-cert=server.crt&ssl-key=aes", input="phrase\n")


def test_command_inherits_neither_a_socket_nor_an_ignored_sigpipe(mysql):
    ignored = "job", "grep", "SigIgn", "/proc/self/status"
    sealed = "run", "-u", mysql.url, "--seal", mysql.url
    expected = pawl("run", "-u", "file:.", *ignored, stderr=None)
    assert pawl(*sealed, *ignored, stderr=None) == expected
    assert not pawl(*sealed, "job", "find", "/proc/self/fd/", "-lname", "socket:*", stderr=None)


def test_failed_handshakes_are_explained(mysql):
    stalled, refusing = Proxy(mysql), Proxy(mysql)
    stalled.requests.drop = True
    assert "timed out" in pawl("init", "-w", "500ms", stalled.url, status=120)

    # After the header of the first packet, these bytes mean error 1130.
    refusing.replies.rewrite = lambda data: data[:4] + b"\xff\x6a\x04" + data[7:]
    fails(125, "create an account for this host", refusing.url)


# Guarantees: mysql-3
def test_clock_that_is_wrong_by_days_issues_no_token(mysql):
    fails(119, "differ by over 12 hours", mysql.url, env=skewed_environment(3 * 86400))
