"""The option --record of the dialogue programs."""

import subprocess

import pytest
from harness.process import BUILD

PROGRAM = BUILD / "tests/c/dialogues/dialogues-redis"
INPUTS = "# A title\n> verify a\n> A :0\n"

pytestmark = pytest.mark.unit


@pytest.fixture
def file(directory):
    return directory / "dialogues.txt"


def record(file, *options):
    return subprocess.run([PROGRAM, file, "--record", *options], capture_output=True, text=True)


@pytest.fixture
def recording(file):
    """A dialogue without results is new, so it is recorded."""
    file.write_text(INPUTS)
    assert record(file).returncode == 0
    assert "= verify a: rejected\n" in file.read_text()
    return file.read_text()


@pytest.mark.parametrize("operation", ["renew", "verify", "release", "watch"])
def test_use_of_a_lock_after_a_failed_acquire_is_reported(file, operation):
    inputs = f"# A title\n> acquire a\n> ABC -NOPERM denied\n> {operation} a\n"
    file.write_text(inputs)
    program = PROGRAM.with_name("dialogues-redlock")
    refusal = subprocess.run([program, file, "--record"], capture_output=True, text=True)
    assert refusal.returncode == 1
    assert "A title" in refusal.stderr and "= acquire a: failed" in refusal.stderr
    assert f"cannot {operation} a, because no acquire has granted it" in refusal.stderr
    assert file.read_text() == inputs


@pytest.mark.parametrize(
    "old, new",
    [("A: verify", "A: check"), ("rejected", "rejected, held by pid=2")],
    ids=["request", "detail"],
)
def test_requests_and_details_are_recorded(file, recording, old, new):
    assert old in recording
    file.write_text(recording.replace(old, new))
    assert record(file).returncode == 0
    assert file.read_text() == recording


@pytest.mark.parametrize(
    "old, new",
    [
        ("rejected", "ok"),
        ("rejected", "rejected, EDENIED (no permission)"),
        ("rejected", "rejected, queued"),
        ("= verify a", "= verify b"),
        ("rejected\n", "rejected\n= connection: broken\n"),
        ("> A :0\n", "> A :0\n> verify a\n> A :0\n"),
    ],
    ids=["result", "error", "flag", "call", "missing result", "further result"],
)
def test_kind_of_a_result_changes_only_by_force(file, recording, old, new):
    text = f"{INPUTS}\n{recording.replace(old, new).replace('A title', 'Changed')}"
    file.write_text(text)
    refusal = record(file)
    assert refusal.returncode == 1
    assert "Changed" in refusal.stderr and "--force" in refusal.stderr
    assert file.read_text() == text

    assert record(file, "--force").returncode == 0
    assert subprocess.run([PROGRAM, file], capture_output=True).returncode == 0
