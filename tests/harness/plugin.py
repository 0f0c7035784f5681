"""The pytest plugin: fixtures, tiers and the choice of backends."""

import os
import resource
import shutil
import signal
import tempfile
import threading
from types import SimpleNamespace

import pytest

pytest.register_assert_rewrite(
    *(f"harness.{name}" for name in ["command", "libpawl", "process", "timing"])
)
from . import process, timing
from .programs import BatsFile
from .servers import BACKENDS, Kubernetes
from .summary import Summary


def pytest_addoption(parser):
    parser.addoption("--backend", action="append", help="run shared tests only on this backend")
    parser.addoption("--slow", action="store_true", help="also run the tests that are marked slow")
    parser.addoption("--summary", metavar="FILE", help="write the numbers of cases to this file")


@pytest.hookimpl(tryfirst=True)
def pytest_configure(config):
    if not hasattr(config, "workerinput"):
        config.pluginmanager.register(Summary(config.option.summary))
        if not config.option.basetemp:  # pytest would keep the directories of the last three runs.
            path = config.option.basetemp = f"{tempfile.gettempdir()}/pawl-{os.urandom(6).hex()}"
            config.add_cleanup(lambda: shutil.rmtree(path, ignore_errors=True))

    if config.args_source != pytest.Config.ArgsSource.ARGS:
        config.args = [str(config.rootpath)]

    process.forget_libpq_variables()
    os.environ["ETCDCTL_API"] = "3"
    os.environ["ETCD_UNSAFE_NO_FSYNC"] = "true"  # A busy disk would delay each write for seconds.
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (min(most, 65536), most))

    # Clean up as after Ctrl-C. A worker of xdist may run in another thread, which cannot do that.
    # Its servers and files are still removed when it is killed.
    if threading.current_thread() is threading.main_thread():
        for number in signal.SIGTERM, signal.SIGHUP, signal.SIGQUIT:  # Clean up as after Ctrl-C.
            if signal.getsignal(number) != signal.SIG_IGN:
                signal.signal(number, signal.default_int_handler)
        for number in signal.SIGINT, signal.SIGHUP, signal.SIGQUIT:
            if signal.getsignal(number) == signal.SIG_IGN:  # Programs would inherit this.
                signal.signal(number, lambda *_: None)


def pytest_collection(session):
    """The script `run` sets these for pytest and its workers, which have started by now."""
    if not session.config.pluginmanager.has_plugin("dsession"):
        for name in "LD_PRELOAD", "LSAN_OPTIONS", "PYTHONPATH", "PYTEST_DISABLE_PLUGIN_AUTOLOAD":
            os.environ.pop(name, None)


def pytest_collect_file(file_path, parent):
    if file_path.suffix == ".bats":
        return BatsFile.from_parent(parent, path=file_path)


def pytest_generate_tests(metafunc):
    own = [mark.args[0] for mark in metafunc.definition.iter_markers("parametrize")]
    if "backend" in metafunc.fixturenames and not any("backend" in names for names in own):
        marker = metafunc.definition.get_closest_marker("backends")
        metafunc.parametrize("backend", marker.args if marker else BACKENDS)


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(config, items):
    for item in items:
        if item.get_closest_marker("command"):  # CI repeats the suite "faults" with sanitizers.
            continue
        for suite in "faults", "scenarios", "command", "package":
            if item.path.is_relative_to(config.rootpath / suite):
                item.add_marker(suite)

    def is_selected(item):
        backend = item.callspec.params.get("backend") if hasattr(item, "callspec") else None
        item.user_properties.append(("backend", backend))
        if backend and config.option.backend and backend not in config.option.backend:
            return False
        if item.get_closest_marker("full"):
            return timing.FULL
        return timing.FULL or config.option.slow or not item.get_closest_marker("slow")

    items[:] = sorted(
        filter(is_selected, items), key=lambda item: not item.get_closest_marker("early")
    )


@pytest.fixture(scope="session")
def _api_server():
    """Starting an API server takes seconds of CPU time, so the tests of one worker share it."""
    with process.scope() as cleanup:
        server = Kubernetes()
        later = cleanup.pop_all()
    with later:
        yield server


@pytest.fixture
def service(request, backend):
    """An empty backend of each backend in turn, which is ready for locks."""
    if backend == "file":  # only for the tests that name it
        return SimpleNamespace(url=f"file:{process.temporary_directory()}")
    if backend == "kubernetes":
        return request.getfixturevalue("_api_server").use_new_namespace()
    return BACKENDS[backend]().init()


@pytest.fixture(autouse=True)
def _scope(monkeypatch):
    with process.scope():
        monkeypatch.setenv("TMPDIR", str(process.public_directory()))
        yield


@pytest.fixture(autouse=True)
def directory(_scope, monkeypatch):
    """The working directory of the test. pawl reads an empty configuration file in it."""
    path = process.temporary_directory()
    (path / "config").touch(0o600)
    monkeypatch.setenv("PAWL_CONFIG", str(path / "config"))
    monkeypatch.chdir(path)
    return path
