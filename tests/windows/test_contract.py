"""The unit tests and the contract suite, compiled for Windows."""

import pytest
from c.contract.test_contract import SERVERS, Kubernetes
from harness.programs import run_tap
from windows.wine import BIN


class KubernetesWithDrives(Kubernetes):
    def url(self, case):
        return super().url(case).replace("=/", "=Z:/")


FIXTURES = {name: fixture for (name, _), fixture in SERVERS.items() if name != "mysql"}
FIXTURES["kubernetes"] = KubernetesWithDrives
both_programs = pytest.mark.parametrize("program", ["calls", "contract"])


def run_program(request, directory, program, *arguments, **options):
    run_tap(request.node, "wine", BIN / f"{program}.exe", *arguments, cwd=directory, **options)


@pytest.mark.parametrize("name", ["url", "utf8", "token", "random"])
def test_unit(request, directory, name):
    run_program(request, directory, f"test_{name}")


@both_programs
@pytest.mark.parametrize("name", ["file", "mem"])
def test_without_a_server(request, directory, program, name):
    run_program(request, directory, program, name)


@both_programs
@pytest.mark.parametrize("name", FIXTURES)
def test_on_servers(request, directory, program, name):
    run_program(request, directory, program, name, remote=FIXTURES[name](), over_tcp=True)
