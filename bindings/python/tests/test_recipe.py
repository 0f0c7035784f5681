"""Checks the promise of the recipe for job queues on Celery: some job starts after each request."""

import os
import signal
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from unittest.mock import patch

import pytest
import recipe_app as recipe
from support import DEADLINE, python, wait_for_waiters, wait_until

import pawl

HERE = Path(__file__).parent

pytestmark = pytest.mark.posix("fork, for Celery's workers")


@pytest.fixture(scope="module", autouse=True)
def workers():
    command = [sys.executable, "-m", "celery", "-A", "recipe_app", "worker", "--concurrency=3"]
    with subprocess.Popen([*command, "--without-mingle"], cwd=HERE, start_new_session=True) as main:
        yield
        os.killpg(main.pid, signal.SIGKILL)
    recipe.locks.close()


def wait_for_sync(account):
    wait_until(lambda: not recipe.is_out_of_date(account))


def start_paused_job(account):
    """Return the process of a job that has read the account."""
    recipe.data.hset(account, "pause", 1)
    recipe.change(account)
    wait_until(lambda: recipe.data.hexists(account, "paused"))
    return int(recipe.data.hget(account, "paused"))


@pytest.mark.parametrize("order", ["finish", "fail"])
def test_changes_during_a_job_share_one_later_job(client, name, order):
    start_paused_job(name)
    with patch.object(recipe.sync, "delay", wraps=recipe.sync.delay) as delay:
        for _ in range(10):
            recipe.change(name)
    assert delay.call_count == 1

    wait_for_waiters(client, f"sync:{name}", 1)
    recipe.data.hset(name, "order", order)
    wait_for_sync(name)


def test_rival_producers_leave_no_account_out_of_date(name):
    accounts = [f"{name}:{number}" for number in range(30)]
    with ThreadPoolExecutor(8) as producers:
        list(producers.map(recipe.change, sorted(accounts * 10)))
    for account in accounts:
        wait_for_sync(account)


def test_the_job_of_a_killed_worker_runs_again(name):
    os.kill(start_paused_job(name), signal.SIGKILL)
    wait_for_sync(name)


def test_a_failed_request_does_not_suppress_the_next(name):
    with patch.object(recipe.sync, "delay", side_effect=ConnectionError):
        with pytest.raises(ConnectionError):
            recipe.change(name)
    recipe.change(name)
    wait_for_sync(name)


def test_a_killed_request_does_not_suppress_the_next(name):
    source = """
        sys.path.append(directory)
        import recipe_app as recipe
        recipe.sync.delay = lambda *_: os.kill(os.getpid(), signal.SIGKILL)
        recipe.change(name)
    """
    with python(source, name=name, directory=str(HERE)) as producer:
        assert producer.wait(DEADLINE) == -signal.SIGKILL
    recipe.change(name)
    wait_for_sync(name)


def test_every_request_fails_on_a_service_without_tickets(name, tmp_path):
    with pawl.Client(f"file:{tmp_path}") as locks, patch.object(recipe, "locks", locks):
        for _ in range(2):
            with pytest.raises(pawl.Unsupported):
                recipe.change(name)
