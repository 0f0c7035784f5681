"""Runs the programs that a meson.build declares as tests. None of them needs a server."""

import json
import os
import subprocess

import pytest
from harness.process import BUILD, SOURCE
from harness.programs import run_tap


def programs():
    for test in json.loads((BUILD / "meson-info/intro-tests.json").read_text()):
        marks = [suite.removeprefix("pawl:") for suite in test["suite"]]
        marks += ["early"] * (test["priority"] > 1) + ["quick"] * (marks[0] != "system")
        yield pytest.param(
            test, id=test["name"], marks=[getattr(pytest.mark, mark) for mark in marks]
        )


@pytest.mark.parametrize("test", programs())
def test_program(request, test):
    run_tap(request.node, *test["cmd"], env=test["env"])


@pytest.mark.sim
@pytest.mark.full
@pytest.mark.early
def test_models_of_redlock():
    large = ["--large"] if os.environ.get("PAWL_TEST_SOAK") else []
    subprocess.run([SOURCE / "models/check.sh", *large], check=True)
