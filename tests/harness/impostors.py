"""Hosts that pose as a server, and the table of the hosts that each URL trusts.

`check_trust` runs the table with any client. The hosts only record what they are told, so every
attempt ends in an error.
"""

import contextlib
import socket
import ssl
import struct
import threading
import time
import warnings
from pathlib import Path

from .command import make_certificate
from .process import defer, run
from .timing import PATIENCE, wait_until

PASSWORD = "S3CRET"

# Each host has a certificate for a name, from an authority. A URL can name the authority "private".
# The system trusts "public". Clients connect to localhost.
HOSTS = {
    "genuine": ("localhost", "private"),
    "public-genuine": ("localhost", "public"),
    "wrong-name": ("other.test", "private"),
    "public-wrong-name": ("other.test", "public"),
    "self-signed": ("localhost", None),
    "other-authority": ("localhost", "other"),
    "signed-by-a-server": ("localhost", "wrong-name"),
    "expired": ("localhost", "private"),
    "no-tls": None,
}

PRIVATE = {"genuine"}
PRIVATE_ANY_NAME = {"genuine", "wrong-name"}
SYSTEM = {"public-genuine"}
SYSTEM_ANY_NAME = {"public-genuine", "public-wrong-name"}
ANY = set(HOSTS)
ANY_WITH_TLS = ANY - {"no-tls"}
NOBODY = set()
INVALID = None  # The URL itself is refused.

# A row is the end of a URL, and the hosts that it trusts. NAME=VALUE before a space is a variable.
OWN_TLS = [
    ("", SYSTEM),
    ("cacert=private.crt", PRIVATE),
    ("cacert=genuine.crt", PRIVATE),
    ("cacert=private.crt&server-name=other.test", {"wrong-name"}),
    ("cacert=private.crt&tls-verify-name=off", PRIVATE_ANY_NAME),
    ("tls-verify=off", ANY_WITH_TLS),
    ("tls-verify=on", INVALID),
    ("tls-verify-name=on", INVALID),
    ("tls-verify=off&cacert=private.crt", INVALID),
    ("cacert=private.crt&cacert=other.crt", INVALID),
    ("cacert=private.crt&c%61cert=other.crt", INVALID),
    ("server-name=", INVALID),
    ("server-name=localhost;cacert=private.crt", INVALID),
]

REDIS_CONTRADICTIONS = [
    ("ssl=false", INVALID),
    ("skip_verify=false&tls-verify=off", INVALID),
    ("skip_verify=false&insecure=true", INVALID),
    ("tls-verify-name=off&ssl_check_hostname=true", INVALID),
    ("ssl_cert_reqs=required&tls-verify=%6Fff", INVALID),
    ("ssl_cert_reqs=required&tls%2Dverify=off", INVALID),
    ("ssl_cert_reqs=none&ssl_check_hostname=true", INVALID),
    ("verifyPeer=full&ssl_check_hostname=false", INVALID),
    ("verifyPeer=ca&tls-verify=off", INVALID),
    ("ssl_ca_certs=private.crt&cacert=other.crt", INVALID),
    ("client_name=job%26ssl_ca_certs%3Dprivate.crt", INVALID),
]

REDIS_SPELLINGS = [
    ("skip_verify=false", SYSTEM),
    ("ssl_cert_reqs=required&ssl_check_hostname=false", SYSTEM_ANY_NAME),
    ("ssl[verify_peer]=1&ssl[verify_peer_name]=0&cacert=private.crt", PRIVATE_ANY_NAME),
    ("ssl_cert_reqs=none&tls-verify=off", ANY_WITH_TLS),
]

POSTGRESQL = [
    ("", ANY),
    ("sslmode=require", ANY_WITH_TLS),
    ("sslmode=verify-full", SYSTEM),
    ("sslmode=verify-full&sslrootcert=private.crt", PRIVATE),
    ("sslmode=verify-ca", NOBODY),
    ("sslmode=verify-ca&sslrootcert=private.crt", PRIVATE_ANY_NAME),
    ("sslmode=verify-ca&sslrootcert=system", INVALID),
    ("ssl=false&sslmode=verify-full", INVALID),
]

POSTGRESQL_SOURCES = [
    ("ssl=true", SYSTEM),
    ("ssl=true&sslmode=no-verify", ANY_WITH_TLS),
    ("sslmode=verify-full&sslrootcert=system", SYSTEM),
    ("PGSSLMODE=verify-full ", SYSTEM),
    ("PGSSLROOTCERT=private.crt sslmode=verify-full", PRIVATE),
    ("PGSSLROOTCERT=missing.crt sslmode=verify-full", NOBODY),
    ("PGSERVICEFILE=services service=private&sslmode=verify-full", PRIVATE),
    ("HOME=home sslmode=verify-full", PRIVATE),
    ("sslmode=verify-full&sslMode=DISABLE", INVALID),
    ("sslmode=no-verify&ssl=verify-full", INVALID),
    ("sslmode=verify-full&requiressl=0", INVALID),
    ("schema=public;sslmode=verify-full", INVALID),
    ("sslpassword=x?sslmode=verify-full", INVALID),
    ("ssl=true&requiressl=true", INVALID),
    ("sslmode=disable&sslrootcert=private.crt", INVALID),
    ("dbname=other", INVALID),
    ("user=other", INVALID),
    ("port=1", INVALID),
]

KEYWORDS = [
    (" sslmode=verify-full?lease=on", SYSTEM),
    ("?lease=on&sslmode=verify-full", INVALID),
    ("?ssl=true", INVALID),
    ("&sslmode=verify-full", INVALID),
    (" application_name= sslmode=verify-full", INVALID),
    (" sslpassword= connect_timeout=5", INVALID),
    (" sslmode=verify-full sslmode=disable", INVALID),
    (" sslmode=verify-full requiressl=0", INVALID),
]

MYSQL = [
    ("", ANY),
    ("ssl-mode=required", ANY),  # libmariadb starts to log in before pawl can notice a lack of TLS
    ("useSSL=true&verifyServerCertificate=false", ANY),
    ("ssl=true", SYSTEM),
    ("SSL_CERT_DIR=authorities ssl=true", SYSTEM),
    ("SSL_CERT_DIR= ssl=true", NOBODY),
    ("SSL_CERT_FILE= ssl=true", NOBODY),
    ("ssl-mode=verify-ca", SYSTEM),
    ("ssl-mode=verify-full&ssl_verify_identity=true", SYSTEM),
    ("ssl-ca=private.crt", PRIVATE),
    ("ssl-mode=verify-ca&ssl-ca=private.crt", PRIVATE),
    ("sslMode=VERIFY_CA&ssl-ca=private.crt", PRIVATE),
    ("ssl-mode=required&ssl-ca=private.crt", PRIVATE),
    ("ssl_check_hostname=false&ssl_ca=private.crt", PRIVATE),
    ("requireSSL=true&ssl=false", INVALID),
    ("useSSL=true&ssl=%66alse", INVALID),
    ("ssl_disabled=false&sslMode=DISABLED", INVALID),
    ("verifyServerCertificate=true&ssl-verify-server-cert=false", INVALID),
    ("ssl-mode=verify-identity&trustServerCertificate=true", INVALID),
    ("ssl-mode=verify-identity&tls=skip-verify", INVALID),
    ("ssl_verify_identity=true&ssl_check_hostname=false", INVALID),
    ('ssl={"rejectUnauthorized":true}&ssl-mode=required', INVALID),
    ("ssl-ca=private.crt&verifyServerCertificate=false", INVALID),
    ("ssl-ca=other.crt&sslcert=private.crt", INVALID),
    ("charset=utf8;ssl=true", INVALID),
    ("charset=utf8,ssl=true", INVALID),
]

LOGIN = f"app:{PASSWORD}@localhost:PORT"
THREE = f"{LOGIN},localhost:PORT,localhost:PORT"
BY_ADDRESS = f"app:{PASSWORD}@127.0.0.1:PORT"  # No certificate is valid for this address.
SECOND = f"app:{PASSWORD}@localhost:1,localhost:PORT"  # The first host refuses connections.

# The starts of each backend's URLs, and their rows. Each PORT is another port of the same host.
TABLE = {
    "redis": [
        (f"rediss://{LOGIN}?", OWN_TLS + REDIS_CONTRADICTIONS + REDIS_SPELLINGS),
        (f"rediss://{BY_ADDRESS}?", [("cacert=private.crt", NOBODY)]),
        (f"rediss://{SECOND}?", [("cacert=private.crt", PRIVATE)]),
        (f"redis://{LOGIN}", [("?ssl=true", SYSTEM), ("/0&ssl=true", INVALID)]),
        (
            f"redis+sentinel://{LOGIN}/main?sentinel-password={PASSWORD}&tls=on&",
            OWN_TLS + REDIS_CONTRADICTIONS,
        ),
        (f"redis+sentinel://{LOGIN}/main", [("&tls=on", INVALID)]),
    ],
    "redlock": [(f"redlocks://{THREE}?", OWN_TLS + REDIS_CONTRADICTIONS)],
    "postgresql": [
        (f"postgresql://{LOGIN}/app?", POSTGRESQL + POSTGRESQL_SOURCES),
        (f"postgresql://{BY_ADDRESS}/app?", [("sslmode=verify-full", NOBODY)]),
        (f"postgresql://{SECOND}/app?", [("sslmode=verify-full", SYSTEM)]),
        (f"jdbc:postgresql://{LOGIN}/app", [("&sslmode=verify-full", INVALID)]),
        (f"postgresql:host=localhost port=PORT user=app password={PASSWORD} dbname=app", KEYWORDS),
    ],
    "postgresql-leases": [(f"postgresql://{LOGIN}/app?lease=on&", POSTGRESQL)],
    "mysql": [
        (f"mysql://{LOGIN}/app?", MYSQL),
        (f"jdbc:mysql://{LOGIN}/app", [("&useSSL=true", INVALID), (";useSSL=true", INVALID)]),
    ],
    "etcd": [(f"etcds://{LOGIN}?", [*OWN_TLS, ("ca_cert=private.crt&cacert=other.crt", INVALID)])],
    "kubernetes": [(f"kubernetes://:{PASSWORD}@localhost:PORT/default?", OWN_TLS)],
}


def create_files():
    """Create the files that the table names, in the working directory."""
    for authority in "private", "public", "other":
        make_certificate(authority)
    for host in filter(HOSTS.get, HOSTS):
        name, authority = HOSTS[host]
        make_certificate(host, f"subjectAltName=DNS:{name}", authority)

    # Only this subcommand accepts a lifetime of zero days.
    subject = "-subj", "/CN=expired", "-addext", "subjectAltName=DNS:localhost"
    run("openssl", "req", "-new", "-key", "expired.key", *subject, "-out", "request")
    signer = "-CA", "private.crt", "-CAkey", "private.key", "-copy_extensions", "copy"
    run("openssl", "x509", "-req", "-in", "request", *signer, "-days", 0, "-out", "expired.crt")
    expiry = int(time.time())
    wait_until(lambda: time.time() > expiry + 1)
    with open("signed-by-a-server.crt", "a") as chain:
        chain.write(Path("wrong-name.crt").read_text())

    Path("authorities").mkdir()
    Path("authorities/public.crt").write_text(Path("public.crt").read_text())
    run("openssl", "rehash", "authorities")

    Path("services").write_text("[private]\nsslrootcert=private.crt\n")
    Path("home/.postgresql").mkdir(parents=True)
    Path("home/.postgresql/root.crt").write_text(Path("private.crt").read_text())


def receive(connection, size):
    data = b""
    while len(data) < size:
        part = connection.recv(size - len(data))
        if not part:
            raise EOFError
        data += part
    return data


class Impostor:
    """Poses as a server whose protocol starts with TLS. `heard` is what it could read."""

    def __init__(self, host):
        self.heard = b""
        self.was_contacted = False
        self._serving = []  # a lock for each port
        self.pose_as(host)
        self.ports = [self._listen() for _ in range(3)]

    def pose_as(self, host):
        """Use the certificate of this host for new connections."""
        context = None
        if HOSTS[host]:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            context.load_cert_chain(f"{host}.crt", f"{host}.key")
            context.set_alpn_protocols(["h2", "postgresql"])
        self._context = context

    def fill_in(self, url):
        """Replace each PORT with another port of this host."""
        for port in self.ports:
            url = url.replace("PORT", str(port), 1)
        return url

    def limit_tls(self, newest):
        """Offer no version of TLS above this one."""
        self._context.set_ciphers("DEFAULT@SECLEVEL=0")
        with warnings.catch_warnings(action="ignore", category=DeprecationWarning):
            self._context.minimum_version = ssl.TLSVersion.TLSv1
            self._context.maximum_version = newest

    def take_heard(self):
        """Return and forget `heard`, once the connections of a client that has failed are over."""
        for serving in self._serving:
            with serving:
                pass
        heard, self.heard = self.heard, b""
        return heard

    def _listen(self):
        self._serving.append(threading.Lock())
        listener = socket.create_server(("127.0.0.1", 0))
        thread = threading.Thread(target=self._accept, args=[listener, self._serving[-1]])
        thread.start()
        defer(listener.close)
        defer(thread.join)
        defer(listener.shutdown, socket.SHUT_RDWR)
        return listener.getsockname()[1]

    def _accept(self, listener, serving):
        with contextlib.suppress(OSError):
            while True:
                with listener.accept()[0] as connection, contextlib.suppress(OSError, EOFError):
                    connection.settimeout(PATIENCE)
                    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                    with serving:
                        self.was_contacted = True
                        self._serve(connection)

    def _secure(self, connection):
        return self._context.wrap_socket(connection, server_side=True)

    def _serve(self, connection):
        with self._secure(connection) if self._context else connection as connection:
            data = connection.recv(65536)
            if not data.startswith(b"\x16\x03"):  # the start of a TLS handshake
                self.heard += data
            connection.sendall(b"-WRONGPASS invalid password\r\n")


class PostgreSQLImpostor(Impostor):
    """Asks for the password in clear text."""

    def _serve(self, connection):
        def packet():
            return receive(connection, struct.unpack(">I", receive(connection, 4))[0] - 4)

        while (request := packet()).startswith(b"\x04\xd2"):  # asks for TLS or GSSAPI
            accepts = self._context and request == b"\x04\xd2\x16\x2f"
            connection.sendall(b"S" if accepts else b"N")
            if accepts:
                connection = self._secure(connection)

        with connection:
            self.heard += request
            connection.sendall(b"R" + struct.pack(">II", 8, 3))
            self.heard += connection.recv(4096)
            fields = b"SFATAL\0C28P01\0Mpassword authentication failed\0\0"
            connection.sendall(b"E" + struct.pack(">I", len(fields) + 4) + fields)


class MySQLImpostor(Impostor):
    """Asks for the password with `plugin`. If that is None, it asks for a local file instead."""

    first_plugin, plugin = b"mysql_native_password", b"mysql_clear_password"

    def _serve(self, connection):
        def send(number, body):
            connection.sendall(struct.pack("<I", len(body) | number << 24) + body)

        def packet():
            [header] = struct.unpack("<I", receive(connection, 4))
            return header >> 24, receive(connection, header & 0xFFFFFF)

        flags = 0xA28F | (0x800 if self._context else 0)
        greeting = (
            b"\x0a8.0.40\0\1\0\0\0" + b"12345678\0" + struct.pack("<HBHHB", flags, 45, 2, 8, 21)
        )
        send(0, greeting + bytes(10) + b"123456789012\0" + self.first_plugin + b"\0")
        number, login = packet()
        if len(login) == 32:  # asks for TLS
            connection = self._secure(connection)
            number, login = packet()

        with connection:
            self.heard += login
            if self.plugin:  # The plugin "dialog" takes the byte 5 as a request for the password.
                send(number + 1, b"\xfe" + self.plugin + b"\0\x05" + b"2345678901234567890\0")
            else:
                send(number + 1, b"\0\0\0\2\0\0\0")  # accepts the login
                number, statement = packet()
                self.heard += statement
                send(number + 1, b"\xfbprivate.crt")
            number, answer = packet()
            self.heard += answer
            send(number + 1, b"\xff\x15\x04#28000Access denied")


class HTTPRedirector(Impostor):
    """Answers each request of HTTP/2 with `status` and `location`."""

    status, location = 307, ""

    def _serve(self, connection):
        HEADERS, SETTINGS, END_STREAM_AND_HEADERS = 1, 4, 5

        def send(kind, flags, stream, body=b""):
            connection.sendall(struct.pack(">IBI", len(body) << 8 | kind, flags, stream) + body)

        def header(name, value):  # a literal of HPACK
            return bytes([0, len(name), *name.encode(), len(value), *value.encode()])

        with self._secure(connection) as connection:
            receive(connection, 24)  # the preface
            send(SETTINGS, 0, 0)
            while True:
                start, flags, stream = struct.unpack(">IBI", receive(connection, 9))
                receive(connection, start >> 8)
                if start & 0xFF == SETTINGS and not flags:
                    send(SETTINGS, 1, 0)  # the acknowledgement
                if start & 0xFF == HEADERS:
                    reply = header(":status", str(self.status)) + header("location", self.location)
                    send(HEADERS, END_STREAM_AND_HEADERS, stream, reply)


class RedisRedirector(Impostor):
    """A node of a cluster that claims all slots, but answers each script with `redirection`."""

    redirection = ""

    def _serve(self, connection):
        def bulk(text):
            return f"${len(text)}\r\n{text}"

        info = bulk("redis_version:7.0.0\r\nredis_mode:cluster\r\nrole:master\r\n")
        node = f"*2\r\n{bulk('localhost')}\r\n:{self.ports[0]}"
        replies = {
            b"AUTH": "+OK",
            b"INFO": info,
            b"CLUSTER": f"*1\r\n*3\r\n:0\r\n:16383\r\n{node}",
            b"EVAL": f"-{self.redirection}",
            b"EVALSHA": f"-{self.redirection}",
        }
        with self._secure(connection) as connection, connection.makefile("rb") as stream:
            while count := stream.readline():
                words = [stream.read(int(stream.readline()[1:]) + 2) for _ in range(int(count[1:]))]
                reply = replies.get(words[0].strip(), "-ERR unknown command")
                connection.sendall(f"{reply}\r\n".encode())


def impostor_for(backend, host):
    kinds = {"mysql": MySQLImpostor, "postgresql": PostgreSQLImpostor}
    return kinds.get(backend.partition("-")[0], Impostor)(host)


def check_trust(backend, connect):
    """Assert that each URL of a backend talks to exactly the hosts that it trusts.

    `connect(url, variables)` makes one attempt with these environment variables, and no other that
    starts with SSL_CERT. It returns the text of the error. The working directory must be empty.
    """
    create_files()
    hosts = {name: impostor_for(backend, name) for name in HOSTS}
    failures = []

    for start, rows in TABLE[backend]:
        for row, trusted in rows:
            variables = {"SSL_CERT_FILE": "public.crt", "HOME": str(Path.cwd())}
            end = row
            if row[:1].isupper():
                variable, _, end = row.partition(" ")
                variables.update([variable.split("=")])
            if "SSL_CERT_DIR" in variables:
                del variables["SSL_CERT_FILE"]

            for name in ["self-signed"] if trusted is INVALID else HOSTS:
                host = hosts[name]
                error = connect(host.fill_in(start + end).rstrip("?&"), variables)
                if problem := judge(backend, trusted, name, host.take_heard(), error):
                    failures.append(f"{start}{row} and the host {name}: {problem}: {error}")

    assert not failures, "\n".join(failures)


def judge(backend, trusted, host, heard, error):
    """Return what is wrong with the outcome of one attempt, or None."""
    if PASSWORD in error:
        return "the error shows the password"
    if bool(heard) != (host in (trusted or ())):
        return "it logged in" if heard else "it did not log in"
    if trusted is INVALID:
        refusals = "invalid URL", "url ", "needs sslmode", "weak sslmode"  # the last is libpq 16's
        is_refused = any(text in error for text in refusals)
        return None if is_refused else "the URL was accepted"

    if backend == "mysql":
        if heard and (PASSWORD.encode() in heard) != (trusted != ANY):
            return "exactly the verified hosts must get the password in clear text"
        has_only_wrong_name = host == ("wrong-name" if trusted == PRIVATE else "public-wrong-name")
        if trusted and not heard and ("proxy" in error) != has_only_wrong_name:
            return "the error must offer a proxy exactly if only the name is wrong"
    return None
