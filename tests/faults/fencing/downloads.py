"""The servers and clients that only ./check --full downloads."""

import fcntl
import json
import os
import socket
import subprocess
import sys
import urllib.request
from pathlib import Path
from unittest import SkipTest, mock

from harness.process import BUILD, reserve_port
from harness.servers import MySQL
from harness.servers.base import Server
from harness.timing import wait_until

from .binding import TOP

HERE = Path(__file__).parent
DOWNLOADS = BUILD / "tests/faults/fencing/downloads"


def install_clients():
    DOWNLOADS.mkdir(exist_ok=True)
    with open(DOWNLOADS / "lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (DOWNLOADS / "venv/bin/pip").exists():
            subprocess.run([sys.executable, "-m", "venv", DOWNLOADS / "venv"], check=True)
        subprocess.run(
            [DOWNLOADS / "venv/bin/pip", "install", "-q", "-r", HERE / "requirements.txt"],
            check=True,
        )
    sys.path.insert(0, str(next(DOWNLOADS.glob("venv/lib/*/site-packages"))))


def conda_programs(name, package):
    """Install a server and the clients, and return the directory of the server's programs."""
    install_clients()
    result = subprocess.run(
        ["bash", "-c", '. "$0"; conda_packages "$@"', TOP / "tools/packages.sh", name, package],
        stdout=subprocess.PIPE,
        text=True,
    )
    if result.returncode:
        raise SkipTest(f"micromamba is missing or could not install {name}")
    return Path(result.stdout.strip(), "bin")


def oracle_mysql():
    programs = conda_programs("mysql", "mysql-server=9")
    with mock.patch.dict(os.environ, PAWL_TEST_MYSQL_BINDIR=str(programs)):
        return MySQL()


class MongoDB(Server):
    def __init__(self):
        program = conda_programs("mongodb", "mongodb=8") / "mongod"
        import pymongo

        super().__init__()
        self.data.mkdir()
        self.command = [
            program,
            "--dbpath",
            self.data,
            "--port",
            self.port,
            "--nounixsocket",
            "--replSet",
            "rs",
            "--wiredTigerCacheSizeGB",
            0.25,
        ]
        self.start()

        admin = pymongo.MongoClient("127.0.0.1", self.port, directConnection=True).admin
        members = [{"_id": 0, "host": f"127.0.0.1:{self.port}"}]
        admin.command("replSetInitiate", {"_id": "rs", "members": members})
        wait_until(lambda: admin.command("hello")["isWritablePrimary"])

    def is_ready(self):
        with socket.create_connection(("127.0.0.1", self.port)):
            return True


class MinIO(Server):
    def __init__(self):
        program = conda_programs("s3", "minio-server") / "minio"
        super().__init__()
        self.command = [
            "env",
            f"HOME={self.directory}",
            "MINIO_ROOT_USER=test",
            "MINIO_ROOT_PASSWORD=testtest",
            "MINIO_UPDATE=off",
            "MINIO_BROWSER=off",
            program,
            "server",
            self.data,
            "--address",
            f"127.0.0.1:{self.port}",
        ]
        self.start()

    def is_ready(self):
        direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        return direct.open(f"http://127.0.0.1:{self.port}/minio/health/cluster").status == 200


class Cassandra(Server):
    is_ready = MongoDB.is_ready
    PACKAGES = [
        *(
            f"java.base/java.{name}"
            for name in [
                "io",
                "nio",
                "lang",
                "lang.reflect",
                "util",
                "util.concurrent",
                "util.concurrent.atomic",
            ]
        ),
        "java.base/sun.nio.ch",
        "java.base/jdk.internal.ref",
        "java.base/jdk.internal.misc",
        "java.rmi/sun.rmi.registry",
        "java.management/com.sun.jmx.remote.security",
    ]

    def __init__(self):
        install_clients()
        jars = DOWNLOADS / "cassandra"
        subprocess.run(
            [
                "mvn",
                "-q",
                "-B",
                "-f",
                HERE / "pom.xml",
                "dependency:copy-dependencies",
                f"-DoutputDirectory={jars}",
            ],
            check=True,
        )

        super().__init__()
        peer_port = reserve_port()
        (self.directory / "cassandra.yaml").write_text(
            json.dumps(
                {
                    "cluster_name": "test",
                    "partitioner": "org.apache.cassandra.dht.Murmur3Partitioner",
                    "endpoint_snitch": "SimpleSnitch",
                    "commitlog_sync": "periodic",
                    "commitlog_sync_period": "10s",
                    "listen_address": "127.0.0.1",
                    "rpc_address": "127.0.0.1",
                    "storage_port": peer_port,
                    "native_transport_port": self.port,
                    "read_request_timeout": "120s",
                    "write_request_timeout": "120s",
                    "cas_contention_timeout": "120s",
                    "seed_provider": [
                        {
                            "class_name": "org.apache.cassandra.locator.SimpleSeedProvider",
                            "parameters": [{"seeds": f"127.0.0.1:{peer_port}"}],
                        }
                    ],
                }
            )
        )

        # The JVM looks up the machine's name, which must not reach a DNS server.
        (self.directory / "hosts").write_text(f"127.0.0.1 localhost {socket.gethostname()}\n")
        self.command = [
            "java",
            "-Xms512m",
            "-Xmx512m",
            "-XX:TieredStopAtLevel=1",
            *(f"--add-opens={package}=ALL-UNNAMED" for package in self.PACKAGES),
            f"-javaagent:{next(jars.glob('jamm-*.jar'))}",
            "-Djdk.net.hosts.file=hosts",
            f"-Dcassandra.config=file://{self.directory}/cassandra.yaml",
            f"-Dcassandra.storagedir={self.data}",
            "-Dcassandra-foreground=yes",
            "-Dcassandra.skip_wait_for_gossip_to_settle=0",
            "-cp",
            f"{jars}/*",
            "org.apache.cassandra.service.CassandraDaemon",
        ]
        self.start()
