"""The subcommands that macOS has. `./check --portable` runs these tests on its system layer."""

import json
import os
import subprocess
from pathlib import Path

import pytest
from harness.command import pawl, pawl_json
from harness.libpawl import Client
from harness.process import BUILD, PAWL, background

OPTIONS = json.loads((BUILD / "meson-info/intro-buildoptions.json").read_text())

# On the Linux layer, each subcommand has tests of its own.
__test__ = next(option["value"] for option in OPTIONS if option["name"] == "portable")
pytestmark = [pytest.mark.contract, pytest.mark.backends("redis", "postgresql", "mysql", "etcd")]


@pytest.mark.parametrize(
    "command", ["run n touch ran", "hold n", "release handle", "fence exec . -- touch ran", "demo"]
)
def test_supervision_needs_linux(command):
    assert "needs Linux" in pawl(*command.split(), status=125)
    assert not Path("ran").exists()


def test_a_service_is_administered(service, monkeypatch):
    monkeypatch.setenv("PAWL_URL", service.url)
    pawl("init")
    assert pawl_json("doctor", "--seal", ".", status=None)

    Client(service.url).acquire("report")
    assert len(pawl_json("ls")) == 1
    assert str(os.getpid()) in pawl("who", "report")
    watch = background(PAWL, "watch", "--json", "report", stdout=subprocess.PIPE, text=True)
    assert str(os.getpid()) in watch.stdout.readline()


@pytest.mark.backends("redis")
def test_tokens_are_advanced(service):
    floor = Client(service.url).acquire("before").token + 3600 * 10**6
    pawl("token", "advance", service.url, "--to", floor)
    assert Client(service.url).acquire("after").token > floor


@pytest.mark.backends("redis")
def test_a_lock_is_freed(service):
    client = Client(service.url)
    ticket = client.acquire("n").detach().decode()
    pawl("release", "-u", service.url, "--ticket", ticket, "n")

    client.acquire("n")
    pawl("break", "-u", service.url, "--immediate", "n")
    assert not Client(service.url).is_busy("n")


def test_a_file_is_fenced():
    pawl("fence", "reset", ".", "n", "--create", "--to", 2)
    pawl("fence", "write", "data", "--lock", "n", "--token", 2, "--", "echo", "new")
    pawl("fence", "write", "data", "--lock", "n", "--token", 1, input="old", status=121)
    assert Path("data").read_text() == "new\n"

    pawl("fence", "prune", ".", "--older-than", "1d", "--ignore-locks")
    assert json.loads(pawl("fence", "show", "--json", ".", "n"))["token"] == "2"
