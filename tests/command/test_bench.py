"""The benchmark program. The runs are short, so they check the results' form and not the speed.

The first test builds the program, which nothing else needs.
"""

import json
import signal
import subprocess

import pytest
from harness import process, servers
from harness.command import make_certificate
from harness.process import BUILD, PAWL, SOURCE
from harness.timing import wait_until

pytestmark = pytest.mark.slow
PROGRAM = BUILD / "bench/c/pawl-bench"
BRIEF = "--seconds 0.05 --tries 1"


@pytest.fixture(scope="module", autouse=True)
def build():
    subprocess.run(SOURCE / "bench/build", check=True)


@pytest.fixture(autouse=True)
def temporary(directory, monkeypatch):
    (path := directory / "temporary").mkdir()
    monkeypatch.setenv("TMPDIR", str(path))
    monkeypatch.setattr("tempfile.tempdir", str(directory.parent))  # for the servers
    yield path
    assert not list(path.iterdir())


def bench(words, *more, status=0, **options):
    """Return the results, and the standard error."""
    done = subprocess.run(
        [PROGRAM, *words.split(), *map(str, more)],
        text=True,
        stderr=subprocess.PIPE,
        **{"stdout": subprocess.PIPE} | options,
    )
    assert done.returncode == status, done.stderr
    return [json.loads(line) for line in (done.stdout or "").splitlines()], done.stderr


def test_default_scenarios_report_the_baseline_the_seed_and_the_load():
    rows, errors = bench("--raw --seconds 0.05 --tries 3 --seed 7")
    assert [(row["scenario"], row.get("clients"), row.get("faults")) for row in rows] == [
        ("cycle", None, None),
        ("handoff", 2, 0),
        ("relay", 8, 0),
    ]
    assert not errors and rows[1]["handoffs_s"] > 0
    for row in rows:
        assert row["backend"] == "file" and row["seed"] == 7
        assert row["available_cpu_percent"] > 0 and row["load"] >= 0
        assert row["p99_us"] >= row["p50_us"] > 0 and row["raw_p50_us"] > 0
        assert row["ratio"] == sorted(trial["ratio"] for trial in row["tries"])[1] > 0


@pytest.mark.backends("file", "redis", "redlock", "postgresql", "etcd")
def test_scenarios_run_beside_their_baselines(backend, directory):
    url = f"file:{directory}" if backend == "file" else servers.BACKENDS[backend]().init().url
    scenarios = ["cycle", "handoff", "relay", "many"]
    rows, errors = bench(
        "--raw --seconds 0.1 --tries 1 --locks 600",
        "-u",
        url,
        *(f"--scenario={name}" for name in scenarios),
    )
    assert [row["scenario"] for row in rows] == scenarios and f"many on {backend}" in errors
    for row in rows:
        assert row["backend"] == backend and row["n"] > 0 and row["ops_s"] > 0 and row["ratio"] > 0
    for row in rows[:3]:
        assert row["p99_us"] >= row["p50_us"] > 0 and row["raw_p50_us"] > 0


@pytest.mark.full
def test_long_holds_do_not_starve_the_waiters_on_postgresql():
    """Each hold outlasts a waiting statement, so the waiters repeatedly move to the queue's end."""
    [row], _ = bench(
        "--scenario relay --clients 4 --hold 3s --tries 1 --seconds 26 -u",
        servers.PostgreSQL().init().url,
    )
    assert row["faults"] == 0 and 1 <= row["grants_min"] <= row["grants_max"] <= 4


def test_baseline_uses_the_tls_parameters_of_the_url(monkeypatch):
    server = servers.PostgreSQL().init()
    files = make_certificate("server")
    process.run(
        "install", "-m", 600, *(["-o", server.user] if server.user else []), *files, server.data
    )
    (server.data / "pg_hba.conf").write_text("hostssl all all all trust\n")
    server("ALTER SYSTEM SET ssl = on")
    server.restart()

    monkeypatch.setenv("PGSSLMODE", "disable")
    [row], _ = bench(
        f"{BRIEF} --raw --scenario cycle -u",
        f"{server.url}?advisory-key=hashtext&sslmode=verify-full&sslrootcert={files[0]}",
    )
    assert row["ratio"] > 0


@pytest.mark.parametrize("words", ["", "--raw -u mem:"])
def test_ratio_needs_raw_and_a_baseline(words):
    [row], _ = bench(f"{BRIEF} --scenario cycle {words}")
    assert row["ops_s"] > 0 and "ratio" not in row and "raw_p50_us" not in row


def test_skipped_or_failed_measurement_is_reported():
    rows, errors = bench(f"{BRIEF} --scenario handoff -u mem:")
    assert not rows and "handoff on mem skipped" in errors
    [row], errors = bench(f"{BRIEF} --scenario cycle -u redis://127.0.0.1:1", status=125)
    assert "cycle on redis failed: " in errors
    assert row["error"] and not {"ops_s", "spread_percent"} & row.keys()
    with open("/dev/full", "w") as full:
        assert "cannot write" in bench(f"{BRIEF} --scenario cycle", status=125, stdout=full)[1]


@pytest.mark.parametrize(
    "url",
    [
        "redis://app:S3CRET@127.0.0.1:1",
        "redis://app:S3CRET/x@127.0.0.1:1",
        "rdis://:S3CRET@host",
        "postgresql://app:S3CRET%zz@127.0.0.1:1",
        "postgresql://127.0.0.1:1?password=S3CRET",
        "host=127.0.0.1 password=S3CRET",
    ],
)
@pytest.mark.parametrize("words", [f"{BRIEF} --raw --scenario cycle -u", ""])
def test_password_is_never_printed(words, url):
    assert "S3CRET" not in str(bench(words, url, status=125))


def test_file_lock_needs_under_1_kb():
    [row], _ = bench("--scenario many --locks 2000 --tries 1")
    has_sanitizer = "libasan" in process.run("ldd", PAWL)
    assert row["locks"] == 2000 and row["bytes_per_lock"] < (100_000 if has_sanitizer else 1024)


def test_callers_are_compared_with_one_caller():
    rows, _ = bench(f"{BRIEF} --callers 4 -u mem:")
    assert [row["scenario"] for row in rows] == ["threads", "async"]
    assert all(row["callers"] == 4 and row["n"] >= 4 and row["speedup"] > 0 for row in rows)


def test_rtt_delays_every_round_trip_and_a_server_reports_its_cost():
    server = servers.Redis()
    threads, hold, slots = rows = bench(
        "--rtt 5ms --seconds 0.1 --tries 1 --scenario threads --scenario hold --scenario slots "
        "--callers 2 --locks 20 --clients 3",
        "-u",
        server.url,
        "--server",
        server.pid,
    )[0]
    for row in threads, hold:
        assert row["p50_us"] >= 10000 and row["round_trips"] >= 2 and row["connections"] >= 1
    assert all(row["server_cpu_us"] > 0 for row in rows)
    assert threads["requests_per_op"] >= 2 and hold["lost"] == 0 and slots["faults"] == 0


@pytest.mark.parametrize(
    "words, named",
    {
        "--rtt 1ms": "--rtt",
        "--rtt 1ms -u redis://db.invalid:1": "--rtt",
        "--locks 2": "--locks",
        "--callers 2 --scenario cycle": "--callers",
        "--clients 2 --scenario many": "--clients",
        "--scenario sprint": "sprint",
        "--clients 1": "--clients",
        "--seconds 0": "--seconds",
        "--hold never": "never",
        "stray": "stray",
        "-u gopher://x": "gopher",
        "--seconds": "--seconds",
    }.items(),
)
def test_invalid_or_useless_argument_is_named(words, named):
    assert named in bench(words, status=125)[1]


def test_signal_stops_the_workers_and_removes_the_files(temporary):
    program = process.background(
        PROGRAM, "--scenario=handoff", "--seconds=300", stdout=subprocess.PIPE
    )
    wait_until(lambda: list(temporary.glob("*/*handoff*")))
    program.terminate()
    program.communicate()  # The pipe stays open until all workers have ended.
    assert program.returncode == 128 + signal.SIGTERM
