"""TLS, failed handshakes, clocks and prepared statements. See also commands.bats."""

import os
from pathlib import Path

import pytest
from faults.redis.probe import Probe
from harness.command import doctor_problems, make_certificate, pawl, skewed_environment
from harness.libpawl import Client, Denied, Unreachable, Unsafe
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


def test_tls_works_in_the_spellings_of_other_clients(mysql):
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

    assert "C08 warning" not in doctor_problems(f"{url}?ssl-mode=verify-ca&ssl-ca=server.crt")
    assert "C08 warning" in doctor_problems(f"{url}?ssl-mode=required")

    for query in "useSSL=true", "sslaccept=strict", 'ssl={"rejectUnauthorized":true}':
        fails(125, "write ssl-ca=FILE", f"{url}?{query}")
    fails(125, "requires TLS", f"{url}?ssl-mode=disabled")
    fails(125, "cannot read missing.crt", f"{url}?ssl-ca=missing.crt")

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


def count_prepared_runs(server):
    return int(server("SHOW GLOBAL STATUS LIKE 'Com_stmt_execute'").split()[1])


def cycle_three_times(probe):
    """A probe hides no failure behind a retry."""
    tokens = []
    for holder_info in "pid=1", "", "label=" + "x" * 249:
        attempt = probe.hold("it's ? \\ é", holder_info=holder_info)
        [record] = probe.list("it's ? \\ é")
        assert (record["token"], record["holder_info"]) == (attempt.token, attempt.holder_info)
        assert attempt.release()
        tokens.append(attempt.token)
    assert tokens == sorted(set(tokens))


def test_each_connection_prepares_the_statements_that_it_repeats(mysql):
    mysql("DO 0; /*M! SET GLOBAL sql_mode = 'ORACLE,EMPTY_STRING_IS_NULL' */")
    cycle_three_times(Probe(mysql.url, backend="mysql"))
    assert count_prepared_runs(mysql) == 4

    client = Client(mysql.url)
    for _ in range(2):
        mysql.restart()
        for _ in range(4):
            client.cycle()
        assert count_prepared_runs(mysql) > 0


def before_each_write(server, body):
    """Run `body` before each change of a lease. @tries counts these calls in each connection."""
    for event in "INSERT", "UPDATE":
        server(f"""DELIMITER //
            CREATE TRIGGER on_{event} BEFORE {event} ON pawl_lease FOR EACH ROW BEGIN
                SET @tries = IFNULL(@tries, 0) + 1;
                {body}
            END //""")


def test_statement_that_loses_a_deadlock_or_a_conflict_is_repeated(mysql):
    """The second error is that of Group Replication. Galera reports its conflicts as deadlocks."""
    before_each_write(
        mysql,
        """IF @tries % 3 = 1 THEN SIGNAL SQLSTATE '40001' SET MYSQL_ERRNO = 1213; END IF;
        IF @tries % 3 = 2 THEN SIGNAL SQLSTATE '40000' SET MYSQL_ERRNO = 3101; END IF;""",
    )
    probe = Probe(mysql.url, backend="mysql")
    for number in range(4):
        lock = probe.hold(f"n{number}")
        assert lock.renew()
        assert lock.release()
    assert count_prepared_runs(mysql) > 0


def test_text_and_prepared_statements_report_the_same_errors(mysql):
    errors = {1142: Denied, 1146: Unsafe, 1048: Unsafe, 1047: Unreachable}
    signal = "IF NEW.name = '{0}' THEN SIGNAL SQLSTATE 'HY000' SET MYSQL_ERRNO = {0}; END IF;"
    before_each_write(mysql, "".join(map(signal.format, errors)))

    for number, error in errors.items():
        new, used = (Probe(mysql.url, backend="mysql") for _ in range(2))
        cycle_three_times(used)
        for probe in new, used:
            with pytest.raises(error, match=rf"\({number}\)"):
                probe.hold(str(number))


def test_one_new_row_in_61_starts_a_sweep():
    server = MySQL("--innodb-flush-log-at-trx-commit=2").init()
    proxy, requests = Proxy(server), []
    proxy.requests.rewrite = lambda data: requests.append(data) or data
    probe = Probe(f"{proxy.url}?ssl-mode=disabled", backend="mysql")

    # The server's clock chooses the tokens. One row must be due, and one must not.
    is_due = []
    while len(set(is_due)) < 2:
        is_due.append(probe.hold(f"n{len(is_due)}").token % 61 == 0)

    assert b"".join(requests).count(b"SELECT holder FROM pawl_lease") == sum(is_due)


def test_locks_work_if_the_server_refuses_to_prepare(mysql):
    mysql("SET GLOBAL max_prepared_stmt_count = 0")
    cycle_three_times(Probe(mysql.url, backend="mysql"))
    assert count_prepared_runs(mysql) == 0


# After a packet's header, 0x16 prepares a statement, and 0x17 runs the one whose number follows.
@pytest.mark.parametrize(
    "command, replacement",
    [(b"\x16", b"\x7f"), (b"\x17", b"\x17\xee\xee")],
    ids=["unknown command", "unknown statement"],
)
def test_locks_work_if_a_proxy_breaks_prepared_statements(mysql, command, replacement):
    def rewrite(data):
        if data[4:5] != command:
            return data
        broken.append(data)
        return data[:4] + replacement + data[4 + len(replacement) :]

    proxy, broken = Proxy(mysql), []
    probe = Probe(f"{proxy.url}?ssl-mode=disabled", backend="mysql")
    proxy.requests.rewrite = rewrite
    cycle_three_times(probe)
    assert len(broken) == 2
