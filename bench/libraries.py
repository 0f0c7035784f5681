"""The libraries to compare, and how to build and start their workers."""

import shlex
import shutil
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
BUILD = ROOT / "build-bench"


@dataclass(frozen=True)
class Language:
    build: str  # a shell command that runs in a copy of the language's directory
    start: list
    warm_up_seconds: float


@dataclass(frozen=True)
class Library:
    name: str
    language: str
    backend: str = "redis"
    rivals: tuple = ()  # for a pawl binding, the libraries that it replaces


LANGUAGES = {
    "python": Language(
        f"{shlex.quote(sys.executable)} -m pip install -q ../../bindings/python",
        [sys.executable, "worker.py"],
        0.2,
    ),
    "node": Language(
        "npm install --silent --no-audit --no-fund", ["node", "--expose-gc", "worker.js"], 1
    ),
    "go": Language(
        "../../setup go && go build -buildvcs=false -o worker .",
        ["./worker"],
        0.2,
    ),
    # A small young generation keeps garbage out of the memory measurement.
    "java": Language(
        "rm -rf target ../../bindings/java/target/pawl-*.jar"  # of an older version
        " && mvn -q -B dependency:copy-dependencies"
        " && mvn -q -B -f ../../bindings/java package"
        " && cp ../../bindings/java/target/pawl-*.jar target/dependency"
        " && javac -cp 'target/dependency/*' Worker.java",
        [
            "java",
            "-XX:+UseParallelGC",
            "-Xmn32m",
            "-Dslf4j.internal.verbosity=ERROR",
            "-cp",
            ".:target/dependency/*",
            "Worker",
        ],
        12,
    ),
}

LIBRARIES = [
    Library("pawl-python", "python", rivals=("redis-py",)),
    Library("redis-py", "python"),
    Library("pawl-asyncio", "python", rivals=("redis-py-asyncio",)),
    Library("redis-py-asyncio", "python"),
    Library("redlock", "node"),
    Library("redis-semaphore", "node"),
    Library("pawl-node", "node", rivals=("redlock",)),
    Library("redsync", "go"),
    Library("pawl-go", "go", rivals=("redsync",)),
    Library("redisson", "java"),
    Library("pawl-java", "java", rivals=("redisson",)),
    Library("etcd-mutex", "go", backend="etcd"),
]


def sql_libraries(backend):
    return [
        Library("shedlock", "java", backend),
        Library("shedlock-spring", "java", backend),
        Library("pawl-java", "java", backend, rivals=("shedlock", "shedlock-spring")),
    ]


def build_worker(language):
    """Builds in build-bench/LANGUAGE, where relative paths to the source tree remain valid."""
    shutil.copytree(ROOT / "bench" / language, BUILD / language, dirs_exist_ok=True)
    if subprocess.run(LANGUAGES[language].build, shell=True, cwd=BUILD / language).returncode:
        sys.exit(f"bench: cannot build the {language} worker; install its tools or use --only")
