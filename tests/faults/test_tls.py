"""The URLs with TLS that other clients use, and rotated certificates."""

import os
import shutil
import subprocess

import pytest
from harness.command import doctor_problems, make_certificate, pawl
from harness.libpawl import Client
from harness.process import PAWL, background
from harness.servers import Etcd, PostgreSQL, Redis
from harness.timing import PATIENCE, wait_until

pytestmark = pytest.mark.command


def issue_certificate():
    """Create a certificate that is also its own authority."""
    make_certificate("server")
    shutil.copy("server.crt", "ca.crt")


def test_redis_urls_with_tls_or_a_socket_work(directory):
    issue_certificate()
    redis = Redis()
    at = f"127.0.0.1:{redis.listen_with_tls(directory)}"
    redis("CONFIG", "SET", "tls-auth-clients", "optional", "requirepass", "S3CRET")
    Client(f"rediss://:S3CRET@{at}?cacert=server.crt").acquire()

    files = "ssl_ca_certs=server.crt&ssl_certfile=server.crt&ssl_keyfile=server.key"
    trusting = os.environ | {"SSL_CERT_FILE": "server.crt"}
    for url, environment in [
        (f"rediss://:S3CRET@{at}/0?ssl_cert_reqs=required&{files}", None),  # Celery
        (f"redis+socket://:S3CRET@{redis.socket}?virtual_host=0", None),  # Celery
        (f"unix://{redis.socket}?db=0&password=S3CRET", None),  # redis-py
        (f"rediss://default:S3CRET@{at}?ssl_cert_reqs=CERT_REQUIRED", trusting),  # Upstash
        (f"valkeys://default:S3CRET@{at}", trusting),  # Aiven
        (f"redis://:S3CRET@{at}?ssl=True", trusting),  # Azure
    ]:
        assert "S3CRET" not in pawl("run", "-v", "-u", url, "other", "true", env=environment)
        pawl("run", "-n", "-u", url, "n", "true", status=123, env=environment)


def test_unverified_spellings_work_and_doctor_warns(directory):
    make_certificate("ca")
    make_certificate("server", "subjectAltName=DNS:lock.test", authority="ca")
    redis = Redis()
    url = f"rediss://127.0.0.1:{redis.listen_with_tls(directory)}"
    redis("CONFIG", "SET", "tls-auth-clients", "optional")

    pinned = f"{url}?cacert=server.crt&server-name=lock.test"
    assert "C08 warning" not in doctor_problems(pinned)
    for query in [
        "tls-verify=off",
        "ssl_cert_reqs=none&ssl_check_hostname=False",  # redis-py
        "ssl_cert_reqs=CERT_NONE",  # Celery
        "skip_verify=true",  # go-redis
        "verifyPeer=NONE",  # Lettuce
        "tls.rejectUnauthorized=false",  # the option of ioredis
        "ssl[verify_peer]=0&ssl[verify_peer_name]=0",  # Symfony
        "insecure=true",  # the option of redis-cli
        "ssl_cert_reqs=required&ssl_check_hostname=false&ssl_ca_certs=ca.crt",
        "verifyPeer=CA&cacert=server.crt",
    ]:
        Client(f"{url}?{query}").cycle()
        assert "C08 warning" in doctor_problems(f"{url}?{query}")


def test_unreadable_certificate_or_key_is_not_an_outage():
    certificate, key = make_certificate("server")
    server = PostgreSQL()
    server.enable_tls(certificate, key)
    os.chmod(shutil.copy(key, "closed"), 0)
    unprivileged = ["setpriv", "--bounding-set=-dac_override,-dac_read_search"]
    if os.geteuid() != 0:
        unprivileged = []

    # The files are read once a connection exists, so any listener serves for the other schemes.
    at = f"127.0.0.1:{server.port}"
    for url in [
        f"{server.url}?sslmode=verify-ca&sslrootcert=closed",
        f"{server.url}?sslmode=require&sslcert=closed&sslkey={key}",
        f"{server.url}?sslmode=require&sslcert={certificate}&sslkey=closed",
        f"rediss://{at}?cacert=closed",
        f"rediss://{at}?cert={certificate}&key=closed",
        f"etcds://{at}?cacert=closed",
        f"kubernetes://{at}/default?cacert=closed",
    ]:
        result = subprocess.run(
            [*unprivileged, PAWL, "run", "-u", url, "n", "true"],
            capture_output=True,
            text=True,
            timeout=PATIENCE,
        )
        assert result.returncode == 125, result
        assert "closed" in result.stderr


def test_etcd_url_of_tooz_works():
    certificate, key = make_certificate("server")
    etcd = Etcd(
        f"--cert-file={certificate}",
        f"--key-file={key}",
        f"--trusted-ca-file={certificate}",
        "--client-cert-auth",
    )
    files = "ca_cert=server.crt&cert_cert=server.crt&cert_key=server.key"
    pawl("run", "-w", "60s", "-u", f"etcd3+https://{etcd.address}?{files}", "n", "true")


# Guarantees: run-12
def test_rotated_certificates_are_read_again(directory):
    issue_certificate()
    redis = Redis()
    url = (
        f"rediss://127.0.0.1:{redis.listen_with_tls(directory)}"
        "?cacert=server.crt&cert=server.crt&key=server.key"
    )
    job = background(
        PAWL,
        "run",
        "-t",
        "10m",
        "-u",
        url,
        "n",
        "sh",
        "-c",
        "touch held; while [ -e held ]; do sleep 0.05; done",
    )
    wait_until((directory / "held").exists)

    issue_certificate()
    redis("CONFIG", "SET", "tls-cert-file", str(directory / "server.crt"))
    redis("CLIENT", "KILL", "TYPE", "normal")
    (directory / "held").unlink()
    assert job.wait(PATIENCE) == 0
    pawl("who", "-u", url, "n", status=1)
