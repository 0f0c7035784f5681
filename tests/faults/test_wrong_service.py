"""Error messages for a URL that points to another kind of server, or has the wrong TLS setting."""

import socketserver
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from harness.command import make_certificate, pawl
from harness.process import defer
from harness.servers import Etcd, PostgreSQL, Redis

pytestmark = pytest.mark.command

SILENT = "the server closed the connection without replying"
CLOSED = "the TLS handshake failed: the server closed the connection; check that the server is"
STALLED = "the TLS handshake timed out; check that the server is"
NO_REPLY = "before the first reply (check that the server is Redis and does not require TLS)"
HTTP = "the server speaks HTTP, not the Redis protocol; for etcd, use etcd:// or etcds://"
IS_REDIS = "the server appears to be Redis; use redis://"
NOT_POSTGRESQL = "check that this is a PostgreSQL server"

# Each URL is followed by the parts of its error message.
CASES = [
    ("etcd://{redis}", "{redis}: cannot connect: " + IS_REDIS),
    ("etcd://{pg}", "{pg}: cannot connect: " + SILENT + "; check that it is etcd"),
    ("etcd://{http}", "does not use HTTP/2; check the port"),
    ("etcd://{etcds}", SILENT, "use etcds:// if it requires TLS"),
    ("etcds://{etcd}?cacert=ca.crt", f"{CLOSED} etcd", "or use etcd://"),
    ("etcds://{redis}?cacert=ca.crt", f"{STALLED} etcd", "or use etcd://"),
    ("etcds://{pg}?cacert=ca.crt", f"{CLOSED} etcd with TLS enabled,"),
    ("etcds://{http}?cacert=ca.crt", "failed: the reply is not TLS; check that the server is etcd"),
    ("etcds://{rediss}?cacert=ca.crt", IS_REDIS),
    ("redis://{etcd}", NO_REPLY),
    ("redis://{pg}", NO_REPLY),
    ("redis://{http}", HTTP),
    ("redis://{rediss}", NO_REPLY),
    ("redlock://{rediss},{pg},{http}", "{rediss}", NO_REPLY[:50], "{http}: the server speaks HTTP"),
    ("rediss://{etcd}?cacert=ca.crt", f"{CLOSED} Redis", "or use redis://"),
    ("rediss://{pg}?cacert=ca.crt", f"{CLOSED} Redis"),
    ("rediss://{redis}?cacert=ca.crt", f"{STALLED} Redis with TLS enabled, or use redis://"),
    ("rediss://{etcds}?cacert=ca.crt", HTTP),
    ("postgresql://u@{redis}/d", "cannot connect to PostgreSQL at {redis}", NOT_POSTGRESQL),
    ("postgresql://u@{etcd}/d", NOT_POSTGRESQL),
    ("postgresql://u@{etcds}/d", "closed the connection", NOT_POSTGRESQL),
    ("postgresql://u@{rediss}/d", "closed the connection", NOT_POSTGRESQL),
]


class BadRequest(socketserver.BaseRequestHandler):
    def handle(self):
        if self.request.recv(4096):
            self.request.sendall(b"HTTP/1.1 400 Bad Request\r\nConnection: close\r\n\r\n")


@pytest.mark.slow
def test_error_explains_the_mistake(directory):
    make_certificate("ca")
    certificate, key = make_certificate("server", authority="ca")
    redis, http = Redis(), socketserver.ThreadingTCPServer(("127.0.0.1", 0), BadRequest)
    threading.Thread(target=http.serve_forever, daemon=True).start()
    defer(http.server_close)
    defer(http.shutdown)
    ports = {
        "redis": redis.port,
        "rediss": redis.listen_with_tls(directory),
        "etcd": Etcd().port,
        "etcds": Etcd(f"--cert-file={certificate}", f"--key-file={key}").port,
        "pg": PostgreSQL().port,
        "http": http.server_address[1],
    }
    redis("CONFIG", "SET", "tls-auth-clients", "no")
    addresses = {name: f"127.0.0.1:{port}" for name, port in ports.items()}

    def check(case):
        url, *parts = (text.format(**addresses) for text in case)
        url += ("&" if "?" in url else "?") + "connect_timeout=5"
        output = pawl("run", "-w", 0, "-u", url, "n", "touch", "ran", status=120)
        assert all(part in output for part in parts), f"{case}: {output}"

    # Several cases wait for a timeout.
    with ThreadPoolExecutor(6) as pool:
        list(pool.map(check, CASES))
    assert not (directory / "ran").exists()
