import json

import pytest
from support import in_event_loop

import pawl


def test_a_path_lock_reports_its_real_path(tmp_path):
    (tmp_path / "link").symlink_to("real")
    with pawl.Client("file:") as locks, locks.lock(f"{tmp_path}/./link") as lock:
        assert lock.name == str(tmp_path.resolve() / "real")


@pytest.mark.parametrize("url", "mem dir redis postgresql mysql etcd".split(), indirect=True)
def test_a_store_refuses_a_stale_token(url, name, stale_and_current):
    stale, current = stale_and_current
    with pawl.Guard(url, writer="tester") as store:
        store.seal(name, current)
        with pytest.raises(pawl.StaleToken):
            store.put(name, stale, b"old")
        assert store.get(name).data is None
        assert store.get(name + "missing") is None

        for data in (b"", b"\0\xff"):
            store.put(name, current, data)
            assert store.get(name) == pawl.Record(data, name, current.token, "tester")

    with pytest.raises(pawl.ClientClosed):
        store.get(name)


@in_event_loop
async def test_an_asynchronous_guard_applies_a_rule_to_a_grant_from_json(tmp_path, name):
    grant = json.loads(json.dumps(pawl.Grant(name, 7, "redis")))
    async with pawl.AsyncGuard(f"dir:{tmp_path}") as store:
        await store.seal(name, grant, rule="gt")
        await store.put(name, grant, b"first")
        with pytest.raises(pawl.StaleToken) as refused:
            await store.put(name, grant, b"second")
        assert refused.value.name == name

        async with store.enter(name, pawl.Grant(name, 8, "redis")):
            assert (await store.get(name))[:3] == (b"first", name, 8)


def test_entering_a_resource_blocks_other_writers(tmp_path, name, stale_and_current):
    stale, current = stale_and_current
    url = f"dir:{tmp_path}"
    with pawl.Guard(url) as store, pawl.Guard(url, timeout=0.05) as impatient:
        with store.enter(name, stale):
            assert store.get(name).token == stale.token  # needs a second handle
            with pytest.raises(pawl.Timeout):
                impatient.seal(name, current)
        store.seal(name, current)


def test_enter_is_refused_as_a_decorator(tmp_path, name, stale_and_current):
    async def write():
        pass

    with pawl.Guard(f"dir:{tmp_path}") as store, pytest.raises(TypeError):
        store.enter(name, stale_and_current[1])(write)
