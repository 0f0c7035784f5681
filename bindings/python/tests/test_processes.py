import http.client
import multiprocessing
import signal
import socket
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest
from support import DEADLINE, REDIS, WINDOWS, needs_posix, python, run_python, wait_for_waiters

import pawl

INTERRUPTIBLE_WAITER = """
    signal.signal(signal.SIGINT, signal.default_int_handler)
    if sys.platform == "win32":
        import threading
        threading.Thread(target=lambda: (input(), signal.raise_signal(signal.SIGINT))).start()
    try:
        pawl.Client(url).acquire(name, timeout=600)
    except KeyboardInterrupt:
        print("interrupted")
        sys.stdin.read()
"""

WEB_APPLICATION = f"""
import pawl

locks = pawl.Client({REDIS!r})
locks.acquire("preload").release()

def application(environ, start_response):
    with locks.lock("request", on_lost=print) as lock:
        start_response("200 OK", [])
        return [b"%d" % lock.token]
"""


def interrupt(waiter):
    if WINDOWS:  # Ctrl+C would reach every process of the console, so the waiter raises it itself
        print(file=waiter.stdin, flush=True)
    else:
        waiter.send_signal(signal.SIGINT)


def test_ctrl_c_ends_a_wait_and_leaves_the_queue(client, name):
    with client.lock(name), python(INTERRUPTIBLE_WAITER, url=REDIS, name=name) as waiter:
        wait_for_waiters(client, name, 1)
        interrupt(waiter)
        assert waiter.stdout.readline() == "interrupted\n"
        wait_for_waiters(client, name, 0)


def test_ctrl_c_ends_a_wait_for_a_silent_server(name):
    with socket.create_server(("127.0.0.1", 0)) as server:
        server.settimeout(DEADLINE)
        url = f"redis://127.0.0.1:{server.getsockname()[1]}"
        with python(INTERRUPTIBLE_WAITER, url=url, name=name) as waiter, server.accept()[0]:
            interrupt(waiter)
            assert waiter.stdout.readline() == "interrupted\n"


def test_exit_releases_held_locks(client, name):
    source = """
        pawl.Client(url, ttl=3600).acquire(name, on_lost=lambda: None)
        asyncio.run(pawl.AsyncClient(url, ttl=3600).acquire(name + "b"))
    """
    run_python(source, url=REDIS, name=name)
    client.acquire([name, name + "b"], timeout=DEADLINE)


@pytest.mark.parametrize("ending", ["sys.exit()", "raise KeyError", "raise KeyboardInterrupt"])
def test_a_daemon_thread_keeps_its_lock_until_python_has_stopped(client, name, ending):
    source = f"""
        import atexit, threading
        atexit.register(lambda: print(lock.held))
        lock = pawl.Client(url, ttl=3600).acquire(name)
        threading.Thread(target=lambda lock=lock: threading.Event().wait(), daemon=True).start()
        {ending}
    """
    with python(source, url=REDIS, name=name) as process:
        assert process.communicate(timeout=DEADLINE)[0] == "True\n"
    client.acquire(name, timeout=DEADLINE)


@pytest.mark.posix("path locks")
def test_a_file_lock_is_held_for_as_long_as_native_code_can_run(tmp_path):
    source = """
        import ctypes
        pawl.Client("file:").acquire(path)
        os.environ["LOCK"] = path

        # The C library runs this command after Python has stopped.
        libc = ctypes.CDLL(None)
        libc.strdup.restype = ctypes.POINTER(ctypes.c_char)
        command = libc.strdup(b'flock -n -E 75 "$LOCK" true; echo $?')
        libc.__cxa_atexit(libc.system, command, None)
    """
    path = str(tmp_path / "lock")
    assert run_python(source, path=path) == "75\n"
    with pawl.Client("file:") as client:
        client.acquire(path, timeout=DEADLINE)


@pytest.mark.posix("fork")
def test_relative_urls_keep_their_meaning_in_a_child_after_chdir(tmp_path):
    source = """
        os.chdir(directory)
        locks = pawl.Client("file:.")
        lock = locks.acquire("a")
        os.chdir("..")
        if os.fork() == 0:
            print(bool(locks.inspect("a")))
        else:
            os.wait()
    """
    directory = tmp_path / "100%?"
    directory.mkdir()
    assert run_python(source, directory=str(directory)) == "True\n"


@pytest.mark.posix("fork")
@pytest.mark.parametrize("hooks", [True, False])  # uWSGI skips Python's fork hooks
def test_a_child_uses_the_clients_but_not_the_locks_of_its_parent(url, name, hooks):
    source = """
        locks, async_locks, unused = pawl.Client(url), pawl.AsyncClient(url), pawl.Client(url)
        cycle = async_locks.lock(name + "b")(asyncio.sleep)
        asyncio.run(cycle(0))

        with locks.lock(name, on_lost=print) as lock:
            if os.fork() == 0:
                assert not lock.held
                locks.acquire(name + "b").release()
                unused.acquire(name + "b").release()
                asyncio.run(cycle(0))
                sys.exit()

            assert os.wait()[1] == 0
            lock.verify()
    """
    setup = "" if hooks else "os.register_at_fork = lambda **_: None"
    run_python(source, setup=setup, url=url, name=name)


@pytest.mark.posix("fork")
@pytest.mark.parametrize("url", ["file", "postgresql"], indirect=True)
def test_an_idle_child_does_not_keep_the_lock_of_a_killed_parent(url, name):
    source = """
        pawl.Client(url, ttl=3600).acquire(name)
        if os.fork() == 0:
            print("forked")
        sys.stdin.read()
    """
    with python(source, url=url, name=name) as parent, pawl.Client(url) as client:
        assert parent.stdout.readline() == "forked\n"
        parent.kill()
        client.acquire(name, timeout=DEADLINE)


def increment(client, name, counter):
    with client.lock(name):
        counter.write_text(str(int(counter.read_text()) + 1))


@pytest.mark.parametrize("method", ["fork", "spawn", "forkserver"])
def test_a_process_pool_receives_a_client(client, name, tmp_path, method):
    if method != "spawn":
        needs_posix("fork")
    counter = tmp_path / "counter"
    counter.write_text("0")
    client.connect()

    with multiprocessing.get_context(method).Pool(2) as pool:
        pool.starmap_async(increment, [(client, name, counter)] * 20).get(DEADLINE)
    assert counter.read_text() == "20"


@pytest.mark.posix("fork, for gunicorn")
@pytest.mark.parametrize("worker", ["sync", "gevent"])
def test_gunicorn_workers_use_a_preloaded_client(tmp_path, worker):
    (tmp_path / "web.py").write_text(WEB_APPLICATION)

    def request_token(address):
        connection = http.client.HTTPConnection(*address, timeout=DEADLINE)
        connection.request("GET", "/")
        return int(connection.getresponse().read())

    with socket.create_server(("127.0.0.1", 0)) as listener, ThreadPoolExecutor(20) as pool:
        fd = listener.fileno()
        command = [sys.executable, "-m", "gunicorn", "--preload", "--workers=2", "-k", worker]
        command += ["--no-control-socket", "--graceful-timeout=1", f"--bind=fd://{fd}", "web"]
        with subprocess.Popen(command, cwd=tmp_path, pass_fds=[fd]) as server:
            try:
                assert len(set(pool.map(request_token, [listener.getsockname()] * 20))) == 20
            finally:
                server.terminate()


PATCHES = [
    "from gevent import monkey, sleep, spawn; monkey.patch_all(ssl=False)",
    "from gevent import monkey, sleep, spawn; monkey.patch_all(ssl=False, thread=False)",
    "from eventlet import monkey_patch, sleep, spawn; monkey_patch()",
]


@pytest.mark.parametrize("caller", ["signal", "on_lost"])
@pytest.mark.parametrize("patch", PATCHES[1:])
def test_a_callback_can_release_and_close_among_greenlets(name, patch, caller):
    if caller == "signal":
        needs_posix("SIGALRM")
    source = """
        def stop(*_):
            lock.release()
            locks.close()
            os._exit(0)

        locks = pawl.Client(url, ttl=3600)
        lock = locks.acquire(name)
        if caller == "signal":
            signal.signal(signal.SIGALRM, stop)
            signal.setitimer(signal.ITIMER_REAL, 0.1)
        else:
            locks.acquire(name + "b", max_hold=0.1, on_lost=stop)
        while True:
            sleep(1)
    """
    run_python(source, setup=patch, url=REDIS, name=name, caller=caller)


@pytest.mark.parametrize("patch", PATCHES)
def test_no_call_blocks_other_greenlets(name, patch, at_noon):
    """The server is behind a proxy in the same thread, so a call that blocks cannot succeed."""
    source = f"""
        import socket, urllib.parse
        listener = socket.create_server(("127.0.0.1", 0))
        url = "redis://127.0.0.1:%d" % listener.getsockname()[1]
        locks = pawl.Client(url, ttl=3600)
        {patch}
        if "gevent" in sys.modules:
            sys.modules["gevent"].get_hub().threadpool.maxsize = 0  # as if DNS lookups filled it

        def copy(source, target):
            while data := source.recv(65536):
                target.sendall(data)

        def proxy(listener):
            while True:
                near, _ = listener.accept()
                far = socket.socket()
                far.connect(("127.0.0.1", urllib.parse.urlsplit(server).port))
                spawn(copy, near, far), spawn(copy, far, near)

        @locks.lock(name, on_lost=print, fixed=True)
        def work():
            lock = pawl.current_lock()
            lock.verify(), lock.extend(3600)
            done.append(locks.leader(name).token == lock.token)

        spawn(proxy, socket.socket(fileno=listener.detach()))
        locks.connect()
        done = []
        for _ in range(20):
            spawn(work)
        while len(done) < 20:
            sleep(0.01)
        assert all(done) and locks.once(name, 86400, lambda *_: None)

        lost = []
        locks.acquire(name, max_hold=0.01, on_lost=lambda: lost.append(1))
        while not lost:
            sleep(0.01)
        locks.break_lock(name), locks.close()
    """
    run_python(source, server=REDIS, name=name)
