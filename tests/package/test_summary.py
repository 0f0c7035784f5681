"""The harness counts cases correctly, and a program cannot fail unnoticed."""

import subprocess

import pytest
from harness.process import SOURCE


@pytest.mark.parametrize(
    "script, ci, expected",
    [
        (
            r"printf '1..3\nok 1 - x\n# skipped: no server\nx\nnot ok 2 # SKIP y\nok 3 z\n'",
            "",
            "2 passed, 0 failed, 1 skipped",
        ),
        (r"printf '1..2\nok 1 x\nnot ok 2 - y\n'", "", "1 passed, 1 failed"),
        (r"printf '1..9\nok 1 x\nok 2 y\n'", "", "2 passed, 1 failed"),
        (r"printf '1..1\nok 1 x\n'; kill -ABRT $$", "", "1 passed, 1 failed"),
        ("true", "", "0 passed, 1 failed"),
        ("echo '1..0 # SKIP no server'", "", "0 passed, 0 failed, 1 skipped"),
        ("echo '1..0 # SKIP no server'", "true", "0 passed, 1 failed"),
        ("echo '1..0 # SKIP needs ./check --full'", "true", "0 passed, 0 failed, 1 skipped"),
        (r"printf '1..2\nok 1 x\nnot ok 2 # SKIP y\n'", "", "1 passed, 1 failed"),
        (r"printf '1..2\nok 1 x\nok 2 y # skip no server\n'", "true", "1 passed, 1 failed"),
        (r"printf '1..2\nok 1 x\nok 2 y # skip does not apply\n'", "true", "1 passed, 0 failed"),
        (None, "", "0 passed, 1 failed"),
    ],
    ids=[
        "cases",
        "failure",
        "early exit",
        "crash",
        "no output",
        "skip",
        "skip in CI",
        "skip of another tier",
        "skip without a reason",
        "skip of one case in CI",
        "case that does not apply",
        "no test",
    ],
)
@pytest.mark.slow
def test_summary_of_a_program(directory, monkeypatch, script, ci, expected):
    monkeypatch.setenv("CI", ci)
    (directory / "test_sample.py").write_text(
        "from harness.programs import run_tap\n"
        f"def test(request): run_tap(request.node, 'sh', '-c', {script!r})\n"
        if script
        else ""
    )

    status = subprocess.call([SOURCE / "tests/harness/run", "--summary=summary", "test_sample.py"])
    assert (directory / "summary").read_text() == expected + "\n"
    assert (status == 0) == (", 0 failed" in expected)
