import asyncio
import gc
import io
import os
import threading
import tracemalloc
import weakref

import anyio
import pytest
from starlette.datastructures import UploadFile
from support import grant, in_event_loop, needs_posix, wait_until

import pawl

CURRENT = grant("report", 8)


@pytest.mark.posix("path locks")
def test_a_path_lock_reports_its_real_path(tmp_path):
    (tmp_path / "link").symlink_to("real")
    with pawl.Client("file:") as locks, locks.lock(f"{tmp_path}/./link") as lock:
        assert lock.name == str(tmp_path.resolve() / "real")


@pytest.fixture
def report(tmp_path):
    needs_posix("directory fences")
    pawl.seal(str(tmp_path), CURRENT)
    (tmp_path / "report").write_bytes(b"old")
    return tmp_path / "report"


@pytest.fixture(params=["blocking", "asyncio"])
def replace(request):
    async def replace(*args, **options):
        await pawl.fenced_replace_async(*args, **options)

    if request.param == "blocking":
        return pawl.fenced_replace
    return lambda *args, **options: asyncio.run(replace(*args, **options))


def state(report):
    """Return all names in the directory, the file's content, and the open files there."""
    opened = [os.path.realpath(f"/dev/fd/{fd}") for fd in os.listdir("/dev/fd")]
    opened = [path for path in opened if path.startswith(str(report.parent))]
    return sorted(report.parent.rglob("*")), report.read_bytes(), opened


def test_a_directory_accepts_only_the_sealed_token(report, replace):
    with pytest.raises(pawl.StaleToken, match="stale token 7; current is 8, sealed by"):
        replace(b"new", report, grant("report", 7))
    with pytest.raises(pawl.InvalidArgument, match="unsealed token"):
        replace(b"new", report, grant("report", 9))
    assert report.read_bytes() == b"old"

    replace(b"", report, CURRENT, writer="tester")
    assert report.read_bytes() == b""
    with pytest.raises(pawl.StaleToken, match="written by tester"):
        replace(b"new", report, CURRENT, single_use=True)


@pytest.mark.parametrize(
    "wrap", [bytes, bytearray, memoryview, io.BytesIO, lambda data: [data[:1], b"", data[1:]]]
)
def test_the_content_is_bytes_or_a_stream(report, replace, wrap):
    data = os.urandom(600_000)
    replace(wrap(data), report, CURRENT)
    assert report.read_bytes() == data


def test_memory_does_not_grow_with_the_content(report, replace):
    size = 32 << 20
    os.truncate(report, size)
    tracemalloc.start()
    with report.open("rb") as source:
        replace(source, report.with_name("copy"), CURRENT)
    _, peak = tracemalloc.get_traced_memory()
    tracemalloc.stop()
    assert report.with_name("copy").stat().st_size == size
    assert peak < size / 4


def test_bad_content_changes_nothing(report, replace):
    def failing():
        yield b"half"
        raise KeyError

    not_rewound = io.BytesIO()
    not_rewound.write(b"new")
    spent = (part for part in [b"new"])
    list(spent)
    before = state(report)
    for content, error in [
        (failing(), KeyError),
        *((each, pawl.InvalidArgument) for each in (not_rewound, spent, io.BytesIO(), [b""])),
        *((each, TypeError) for each in ("", report, io.StringIO(), [b"half", None], [7], None)),
    ]:
        with pytest.raises(error) as _keeps_the_traceback:
            replace(content, report, CURRENT)
        assert state(report) == before


class Flaky(io.BytesIO):
    """Fails once after its first part, as a socket with a timeout can."""

    has_failed = False

    def read(self, size=4):
        if self.tell() and not self.has_failed:
            self.has_failed = True
            raise TimeoutError
        return super().read(min(size, 4))


@pytest.mark.parametrize("wrap", [lambda file: file, lambda file: iter(file.read, b"")])
def test_a_retry_cannot_publish_the_rest_of_a_failed_stream(report, replace, wrap):
    content = wrap(Flaky(b"headtail"))
    with pytest.raises(TimeoutError):
        replace(content, report, CURRENT)
    for _ in range(2):
        with pytest.raises(pawl.InvalidArgument, match="open the stream again"):
            replace(content, report, CURRENT)
    assert report.read_bytes() == b"old"


def test_a_failed_call_keeps_no_stream_alive_and_spends_no_list(report, replace):
    stream, parts = Flaky(b"headtail"), [b"head", None]
    for content in stream, parts:
        with pytest.raises((TimeoutError, TypeError)):
            replace(content, report, CURRENT)
    stream = weakref.ref(stream)

    def is_collected():
        gc.collect()
        return stream() is None

    wait_until(is_collected)

    parts[1] = b"tail"
    replace(parts, report, CURRENT)
    assert report.read_bytes() == b"headtail"


@pytest.mark.parametrize("wrap", [lambda file: file, anyio.wrap_file, UploadFile])
@in_event_loop
async def test_a_retry_cannot_publish_the_rest_of_a_cancelled_stream(report, wrap, monkeypatch):
    def write(*_):
        reached.set()
        resume.wait()

    reached, resume = threading.Event(), threading.Event()
    content = wrap(io.BytesIO(bytes(600_000)))
    with monkeypatch.context() as patch:
        patch.setattr(pawl._native, "draft_write", write)
        task = asyncio.create_task(pawl.fenced_replace_async(content, report, CURRENT))
        await asyncio.to_thread(reached.wait)
        task.cancel()
        resume.set()
        with pytest.raises(asyncio.CancelledError):
            await task

    with pytest.raises(pawl.InvalidArgument, match="open the stream again"):
        await pawl.fenced_replace_async(content, report, CURRENT)
    assert report.read_bytes() == b"old"


@in_event_loop
async def test_the_content_can_be_asynchronous(report):
    async def parts():
        yield b"ite"
        yield b"rable"

    iterable = parts()
    await pawl.fenced_replace_async(iterable, report, CURRENT)
    assert report.read_bytes() == b"iterable"

    reader = asyncio.StreamReader()
    reader.feed_data(b"reader")
    reader.feed_eof()
    await pawl.fenced_replace_async(reader, report, CURRENT)
    assert report.read_bytes() == b"reader"

    for spent in iterable, reader:
        with pytest.raises(pawl.InvalidArgument, match='pass b""'):
            await pawl.fenced_replace_async(spent, report, CURRENT)
    assert report.read_bytes() == b"reader"


@pytest.mark.parametrize("wrap", [anyio.wrap_file, UploadFile])
@in_event_loop
async def test_an_asynchronous_file_must_be_rewound(report, wrap):
    file = wrap(io.BytesIO(b"new"))
    await file.read()
    with pytest.raises(pawl.InvalidArgument, match="seek"):
        await pawl.fenced_replace_async(file, report, CURRENT)
    assert report.read_bytes() == b"old"

    await file.seek(0)
    await pawl.fenced_replace_async(file, report, CURRENT)
    assert report.read_bytes() == b"new"


@pytest.mark.parametrize("step", ["draft_open", "draft_write"])
@in_event_loop
async def test_a_cancelled_write_changes_nothing(report, step, monkeypatch):
    function = getattr(pawl._native, step)
    reached, resume = threading.Event(), threading.Event()

    def slow(*arguments):
        result = function(*arguments)
        reached.set()
        resume.wait()
        return result

    monkeypatch.setattr(pawl._native, step, slow)
    before = state(report)
    task = asyncio.create_task(pawl.fenced_replace_async(b"new", report, CURRENT))
    await asyncio.to_thread(reached.wait)
    task.cancel()
    with pytest.raises(asyncio.CancelledError) as _keeps_the_traceback:
        await task
    resume.set()
    wait_until(lambda: state(report) == before)


@in_event_loop
async def test_a_set_seals_each_name_but_writes_with_one(report):
    async with (
        pawl.AsyncClient("mem:") as locks,
        locks.lock(["a", "b"], seal=report.parent) as lock,
    ):
        with pytest.raises(pawl.StaleToken):
            await pawl.fenced_replace_async(b"new", report, grant("b", 1))
        with pytest.raises(pawl.InvalidArgument, match="one lock name"):
            await pawl.fenced_replace_async(b"new", report, lock)
        await pawl.fenced_replace_async(b"new", report, lock.grants[1])
    assert report.read_bytes() == b"new"


@pytest.mark.parametrize("text", ["host=db password=hunter2", "postgresql://app:hunter2@db/app"])
def test_errors_do_not_repeat_a_misplaced_connection_string(text):
    with pawl.Client("mem:secrets") as locks:
        for name, seal in (text, []), ((text,), []), ("a", text), ("a", text.replace("//", "/")):
            with pytest.raises((pawl.InvalidArgument, pawl.Unsupported, TypeError)) as raised:
                locks.acquire(name, seal=seal)
            assert "hunter2" not in str(raised.value)


@pytest.mark.posix("directory fences")
def test_errors_do_not_repeat_control_characters(tmp_path):
    with pawl.Client("mem:controls") as locks, pytest.raises(pawl.Denied) as raised:
        locks.acquire("a\x1b\x9b\u202e", seal=tmp_path / "\r")
    assert str(raised.value).isprintable()
