"""Runs the programs that a meson.build declares as tests. None of them needs a server."""

import json

import pytest
from harness.process import BUILD
from harness.programs import run_tap


def programs():
    for test in json.loads((BUILD / "meson-info/intro-tests.json").read_text()):
        marks = [suite.removeprefix("pawl:") for suite in test["suite"]]
        marks += ["early"] * (test["priority"] > 1) + ["quick"] * (marks[0] != "system")
        yield pytest.param(test, id=test["name"], marks=[getattr(pytest.mark, mark) for mark in marks])


@pytest.mark.parametrize("test", programs())
def test_program(request, test):
    run_tap(request.node, *test["cmd"], env=test["env"])
