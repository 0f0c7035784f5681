"""Two real grants with one token, in each form of bindings/common/ties."""

import asyncio
import os
import re
import shutil
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from types import SimpleNamespace

import pytest
import redis.asyncio
from libraries import Library, enter, finish
from support import REDIS, WINDOWS, needs_posix, run_python

import pawl

BLOCKING = [
    "directory",
    "redis",
    "psycopg/postgresql",
    "pymysql/mysql",
    "session/sqlite",
]
ASYNCHRONOUS = ["directory", "redis", "asyncpg/postgresql", "scoped-async/sqlite"]


def ties_without_a_shell(script, directory):
    urls, token = [], f"{int(time.time()) + 3600}000000"
    for service in directory / "first", directory / "second":
        service.mkdir()
        urls.append(f"file:{service}")
        subprocess.run(["pawl", "token", "advance", urls[-1], "--to", token], check=True)
    return [[form, *urls] for form in re.findall(r"(?m)^ +([a-z-]+) +#", Path(script).read_text())]


@pytest.fixture
def ties(tmp_path):
    command = [os.environ["PAWL_TIES"], tmp_path]
    if WINDOWS:
        ties = ties_without_a_shell(*command)
    else:
        ties = [row.split("\t") for row in subprocess.check_output(command, text=True).splitlines()]
    assert ties
    return ties


def in_form(form, store, is_async):
    """Return the value of the option `seal`."""
    seal = pawl.seal_async if is_async else pawl.seal

    def passing_on(convert):
        return SimpleNamespace(seal=lambda lock: seal(store, convert(lock)))

    def copy(lock):
        return pawl.Grant(lock.name, lock.token, lock.backend)

    def rename(lock):
        return pawl.Grant(f"tenant:{lock.name}", lock.token, pawl.UNKNOWN_BACKEND)

    def in_thread(lock):
        with ThreadPoolExecutor() as thread:
            thread.submit(pawl.seal, store, copy(lock)).result()

    async def in_task(lock):
        await asyncio.create_task(pawl.seal_async(store, copy(lock)))

    def copy_after_another_seal(lock):
        with pawl.Client("mem:") as locks:
            locks.acquire("unrelated", seal=SimpleNamespace(seal=lambda lock: None)).release()
        return copy(lock)

    return {
        "direct": store,
        "copied": passing_on(copy),
        "renamed": passing_on(rename),
        "deferred": SimpleNamespace(seal=in_task if is_async else in_thread),
        "overlapped": passing_on(copy_after_another_seal),
        "second-store": [SimpleNamespace(seal=lambda lock: None), store],
        "second-name": store,
    }[form]


@pytest.mark.parametrize(
    "kind, is_async", [(kind, False) for kind in BLOCKING] + [(kind, True) for kind in ASYNCHRONOUS]
)
def test_only_the_first_of_two_grants_with_one_token_passes(
    kind, is_async, ties, installed, name, tmp_path
):
    def token_of(url, names, **options):
        with enter((pawl.AsyncClient if is_async else pawl.Client)(url), is_async) as locks:
            try:
                with enter(locks.lock(names, ttl=3600, **options), is_async) as lock:
                    return lock.grants[-1].token
            finally:
                assert finish(locks.inspect(names[-1])) == []

    with ExitStack() as stack:
        if kind == "directory":
            needs_posix("directory fences")
            store = tmp_path
        elif kind == "redis":
            store = stack.enter_context(
                enter((redis.asyncio if is_async else redis).from_url(REDIS), is_async)
            )
        else:
            driver, dialect = kind.split("/")
            store = stack.enter_context(Library(driver, installed(dialect)).connect())

        for form, first, second in ties:
            seal, shared = in_form(form, store, is_async), f"{name}:{form}"
            is_set = form == "second-name"
            token_of(first, [f"a:{name}"] * is_set + [shared], seal=seal)
            with pytest.raises(pawl.StaleToken):
                token_of(second, [f"b:{name}"] * is_set + [shared], seal=seal)
                pytest.fail(f"a tie has passed in the form {form}")
            assert token_of(first, [shared]) == token_of(second, [shared])


@pytest.mark.posix("directory fences")
@pytest.mark.parametrize(
    "acquire",
    [
        "pawl.Client(url).acquire('a', seal=directory)",
        "pawl.Client(url).acquire('a', seal=types.SimpleNamespace(seal=pass_on_a_copy))",
        "asyncio.run(acquire_async())",
    ],
)
def test_two_runs_of_one_program_cannot_both_seal_a_directory(acquire, ties, tmp_path):
    """A directory accepts a token again from the same acquisition, so each needs its own ID."""
    program = f"""
        import asyncio, random, types
        random.seed(42)

        def pass_on_a_copy(lock):
            pawl.seal(directory, pawl.Grant(lock.name, lock.token, lock.backend))

        async def acquire_async():
            async with pawl.AsyncClient(url) as locks:
                await locks.acquire("a", seal=directory)

        try:
            {acquire}
            print("passed")
        except pawl.StaleToken:
            print("refused")
    """
    _, *urls = ties[0]
    outputs = [run_python(program, url=url, directory=str(tmp_path)) for url in urls]
    assert outputs == ["passed\n", "refused\n"]


@pytest.mark.posix("directory fences")
def test_reused_lock_context_refuses_a_tie_after_a_failover(ties, tmp_path):
    """Each block is another acquisition, although the blocks share their options."""
    _, first, second = ties[0]
    with pawl.Client(first, ttl=3600) as locks:
        context = locks.lock("a", seal=tmp_path)
        with context:
            pass
        shutil.rmtree(first.removeprefix("file:"))
        os.rename(second.removeprefix("file:"), first.removeprefix("file:"))
        with pytest.raises(pawl.StaleToken), context:
            pass
