"""Connections with other major versions of libpq. ./check --latest covers the newest one."""

import os
import subprocess

import pytest
from c.contract.test_contract import PostgreSQL as ContractFixture
from harness.command import pawl
from harness.process import BUILD, SOURCE, run
from harness.programs import run_tap
from harness.proxy import Proxy
from harness.servers import PostgreSQL

MODULE = BUILD / "src/backends/postgresql/pawl-postgresql.so"
VERSIONS = [pytest.param(version, marks=pytest.mark.full) for version in ("16", "17")]


@pytest.fixture
def environment(version, directory):
    """The variables with which a program loads this version from conda-forge."""
    if version == "system":
        return {}
    script = (
        ". tools/packages.sh; "
        'prefix=$(conda_packages "libpq$0" "libpq=$0") && link_libpq "$prefix" "$1"'
    )
    if subprocess.run(["bash", "-c", script, version, directory], cwd=SOURCE).returncode:
        pytest.skip(f"needs micromamba to install libpq {version}")

    variables = {"LD_LIBRARY_PATH": str(directory)}
    assert f"{directory}/libpq.so.5" in run("ldd", MODULE, env=os.environ | variables)
    return variables


@pytest.mark.parametrize("version", VERSIONS)
def test_connect(request, environment):
    run_tap(
        request.node,
        "bats",
        "--tap",
        request.path.with_name("connect.bats"),
        env=environment,
        servers=["postgresql,fsync=on"],
    )


@pytest.mark.parametrize("version", VERSIONS)
def test_contract(request, environment):
    run_tap(
        request.node,
        BUILD / "tests/c/contract/contract",
        "postgresql",
        MODULE,
        env=environment,
        remote=ContractFixture(),
    )


@pytest.mark.parametrize("version", ["system", *VERSIONS])
def test_unresponsive_host_is_skipped_after_the_connect_timeout(environment):
    server = PostgreSQL()
    proxy = Proxy(server)
    proxy.frozen = True
    pawl(
        "run",
        "-u",
        "postgresql://?token=off&advisory-key=hashtext",
        "-w",
        "60s",
        "job",
        "true",
        env=os.environ
        | environment
        | {
            "PGHOST": "localhost,localhost",
            "PGPORT": f"{proxy.ports[0]},{server.port}",
            "PGUSER": "postgres",
            "PGCONNECT_TIMEOUT": "2",
        },
    )
    assert proxy.connections
