import pytest
from support import in_event_loop

import pawl


def test_a_path_lock_reports_its_real_path(tmp_path):
    (tmp_path / "link").symlink_to("real")
    with pawl.Client("file:") as locks, locks.lock(f"{tmp_path}/./link") as lock:
        assert lock.name == str(tmp_path.resolve() / "real")


def test_a_directory_refuses_a_stale_token(tmp_path):
    stale, current = pawl.Grant("report", 7), pawl.Grant("report", 8)
    draft, report = tmp_path / "draft", tmp_path / "report"
    draft.write_bytes(b"\0\xff")
    pawl.seal(str(tmp_path), current)
    with pytest.raises(pawl.StaleToken, match="stale token 7; current is 8, sealed by"):
        pawl.fenced_replace(draft, report, stale)
    assert not report.exists()

    pawl.fenced_replace(draft, report, current, writer="tester")
    assert report.read_bytes() == b"\0\xff" and not draft.exists()
    draft.touch()
    with pytest.raises(pawl.StaleToken, match="written by tester"):
        pawl.fenced_replace(draft, report, current, strict=True)


@in_event_loop
async def test_a_set_seals_each_name_but_writes_with_one(tmp_path):
    draft, report = tmp_path / "draft", tmp_path / "report"
    draft.touch()
    async with pawl.AsyncClient("mem:") as locks, locks.lock(["a", "b"]) as lock:
        await pawl.seal_async(tmp_path, lock)
        with pytest.raises(pawl.StaleToken):
            await pawl.fenced_replace_async(draft, report, pawl.Grant("b", 1))
        with pytest.raises(pawl.InvalidArgument, match="one lock name"):
            await pawl.fenced_replace_async(draft, report, lock)
        await pawl.fenced_replace_async(draft, report, lock.grants[1])
    assert report.exists()
