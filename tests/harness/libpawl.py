"""The C API of pawl.h, through ctypes.

The Python binding hides what these tests need: the timeout of each call, the event queue and the
descriptors. Here each method is one call of libpawl, and a result other than PAWL_OK is an
exception.
"""

import contextlib
import ctypes
import time
from ctypes import POINTER, byref, c_char, c_char_p, c_int, c_int64, c_size_t, c_void_p
from types import SimpleNamespace

from .process import BUILD, defer
from .timing import LONG_TTL, PATIENCE, SLACK, readable

library = ctypes.CDLL(BUILD / "src/libpawl.so")
for _name in "token", "token_at", "remaining_ms", "assured_ms":
    getattr(library, f"pawl_{_name}").restype = c_int64


def shim_variable(type, name):
    """Return a variable of shim.c."""
    return type.in_dll(ctypes.CDLL(None), f"shim_{name}")


@contextlib.contextmanager
def slow_clock():
    """Make pawl's clock run ten times slower, so that a short limit outlasts a stall."""
    slow_from_ns = shim_variable(c_int64, "slow_from_ns")
    slow_from_ns.value = time.clock_gettime_ns(time.CLOCK_BOOTTIME) + 20_000_000
    try:
        yield
    finally:
        slow_from_ns.value = 2**63 - 1


GRANTED, FAILED, LOST, DEGRADED, RECOVERED, WAITING, WARNING = 1, 2, 3, 4, 5, 7, 10
FOREVER = None

# A waiter on etcd that misses its notification checks again after 30 s, so this limit detects that.
HANDOVER = 25


class Error(Exception):
    by_code = {}

    def __init_subclass__(cls, code):
        cls.code = code
        Error.by_code[code] = cls


class Busy(Error, code=1): ...


class Timeout(Error, code=2): ...


class Cancelled(Error, code=3): ...


class Lost(Error, code=4): ...


class Unreachable(Error, code=5): ...


class Denied(Error, code=6): ...


class Unsafe(Error, code=7): ...


class Invalid(Error, code=8): ...


class Unsupported(Error, code=9): ...


class Internal(Error, code=10): ...


class InvalidTicket(Error, code=16): ...


class _Struct(ctypes.Structure):
    """Each struct starts with its size, so libpawl accepts one that lacks the last fields."""

    _fields_ = [("size", c_size_t)]

    def __init__(self, **fields):
        super().__init__(ctypes.sizeof(self), **fields)

    def copy(self):
        values = {name: getattr(self, name) for name, _ in self._fields_}
        return SimpleNamespace(
            **{
                name: value.decode(errors="replace") if isinstance(value, bytes) else value
                for name, value in values.items()
            }
        )


def _struct(**fields):
    return type("Struct", (_Struct,), {"_fields_": list(fields.items())})


_Error = _struct(
    code=c_int,
    sys_errno=c_int,
    node=c_char * 128,
    message=c_char * 512,
    holder=c_char * 256,
    reason=c_int,
)
_Event = _struct(
    type=c_int,
    code=c_int,
    lock=c_void_p,
    user=c_void_p,
    token=c_int64,
    message=c_char * 512,
    holder=c_char * 256,
    reason=c_int,
)
_Observer = ctypes.CFUNCTYPE(None, POINTER(_Event), c_char_p, c_void_p)
_Options = _struct(
    for_correctness=c_int,
    ttl_ms=c_int64,
    margin_ms=c_int64,
    label=c_char_p,
    flags=ctypes.c_uint,
    observe=_Observer,
    observe_data=c_void_p,
    pid=c_int64,
    max_pending=c_int64,
    password=c_char_p,
)
_Acquire = _struct(
    wait_ms=c_int64,
    ttl_ms=c_int64,
    max_hold_ms=c_int64,
    shared=c_int,
    cancel_fd=c_int,
    label=c_char_p,
    slots=c_int,
    also=c_void_p,
    n_also=c_size_t,
    fixed=c_int,
    enclosing=c_void_p,
    ticket=c_char_p,
)
_Entry = _struct(
    name=c_char_p,
    label=c_char_p,
    host=c_char_p,
    user=c_char_p,
    command=c_char_p,
    pid=c_int64,
    token=c_int64,
    since_ms=c_int64,
    remaining_ms=c_int64,
    held=c_int,
    shared=c_int,
    position=c_int,
)
_Broken = _struct(was_held=c_int, holder=c_char * 256, token=c_int64, free_in_ms=c_int64)
_Period = _struct(
    now_ms=c_int64, start_ms=c_int64, end_ms=c_int64, length_ms=c_int64, id=c_char * 40
)
_Tokens = _struct(
    last=c_int64, since=c_int64, clock_us=c_int64, stored_id=c_char * 96, server_id=c_char * 96
)
_Finding = _struct(
    level=c_int, id=c_char_p, subject=c_char_p, observed=c_char_p, reason=c_char_p, fix=c_char_p
)


def _ms(seconds):
    return c_int64(2**63 - 1 if seconds is FOREVER else round(1000 * seconds))


def call(function, *arguments):
    """Call pawl_FUNCTION, whose last parameter is the error. Return its warning, if any."""
    error = _Error()
    if code := getattr(library, f"pawl_{function}")(*arguments, byref(error)):
        raise Error.by_code.get(code, Error)(error.copy().message)
    return error.message.decode()


def _collect(struct, function, *arguments):
    """Call a function that reports its results to a callback, and return them."""
    results = []

    @ctypes.CFUNCTYPE(c_int, POINTER(struct), c_void_p)
    def append(result, _):
        results.append(result.contents.copy())
        return 0

    call(function, *arguments, append, None)
    return results


class Client:
    def __init__(self, url, ttl=LONG_TTL, observe=None, margin=0, label=None):
        """`observe` is called with each event, in a thread of libpawl."""
        self.handle = c_void_p()
        self._options = _Options(ttl_ms=_ms(ttl), margin_ms=_ms(margin), label=label)
        if observe:
            self._options.observe = _Observer(lambda event, *_: observe(event.contents.copy()))
        call("open", url.encode(), byref(self._options), byref(self.handle))
        defer(self.close)

    def close(self):
        library.pawl_close(self.handle)
        self.handle = None

    def close_patiently(self):
        """Close the client while its clock runs ten times slower.

        pawl_close waits only 400 ms for some replies, and a busy machine can take longer. Use this
        method if the test then asserts that the client has left nothing behind.
        """
        with slow_clock():
            self.close()

    def connect(self, wait=PATIENCE):
        call("connect", self.handle, _ms(wait))

    def init(self, wait=PATIENCE):
        return call("init", self.handle, _ms(wait))

    def init_above(self, floor, wait=PATIENCE):
        call("init_above", self.handle, c_int64(floor), _ms(wait))

    def acquire(self, name="n", wait=PATIENCE, **options):
        return self._acquire("acquire", name, wait, **options)

    def start(self, name="n", wait=2 * LONG_TTL, user=None, **options):
        """Start to acquire a lock. Its result is an event; see Lock.await_grant."""
        return self._acquire("acquire_async", name, wait, c_void_p(user), **options)

    def _acquire(self, function, name, wait, *user, ttl=0, cancel_fd=-1, also=(), **options):
        options = _Acquire(wait_ms=_ms(wait), ttl_ms=_ms(ttl), cancel_fd=cancel_fd, **options)
        if also:
            names = (c_char_p * len(also))(*map(str.encode, also))
            options.also, options.n_also = ctypes.addressof(names), len(also)
        handle = c_void_p()
        try:
            call(function, self.handle, name.encode(), byref(options), *user, byref(handle))
        except Error:
            assert not handle
            raise
        return Lock(self, handle)

    def cycle(self, name="n", wait=PATIENCE, **options):
        """Acquire and release a lock, and return its token."""
        lock = self.acquire(name, wait, **options)
        lock.release()
        return lock.token

    def is_busy(self, name="n", **options):
        try:
            self.cycle(name, 0, **options)
        except Busy:
            return True
        return False

    def times_out(self, name, wait, **options):
        """Return the message of the timeout, or False after a grant.

        On a stalled machine, a short wait can end before the server has replied.
        """
        for attempt in wait, wait + SLACK:
            try:
                self.cycle(name, attempt, **options)
                break
            except Timeout as error:
                return str(error)
            except Unreachable:
                if attempt > wait:
                    raise
        return False

    def fileno(self):
        return library.pawl_event_fd(self.handle)

    def next_event(self, within=0):
        """Return the next event, or None if there is none in time."""
        event, deadline = _Event(), time.monotonic() + within
        while True:  # The descriptor also becomes readable at the deadline of a released lock.
            is_readable = readable([self], max(0, deadline - time.monotonic()))
            if library.pawl_next_event(self.handle, byref(event)):
                return event.copy()
            if not is_readable or time.monotonic() >= deadline:
                return None

    def await_grant(self, within=HANDOVER):
        """Assert that the next event is a grant, and return it."""
        event = self.next_event(within)
        assert event and event.type == GRANTED, event
        return event

    def inspect(self, name="n", wait=PATIENCE):
        """Return the holders and waiters of a lock, or of all locks if `name` is None."""
        return _collect(_Entry, "inspect", self.handle, name and name.encode(), _ms(wait))

    def findings(self, wait=20):
        return _collect(_Finding, "doctor", self.handle, _ms(wait))

    def doctor(self, wait=20):
        return {each.id: each.level for each in self.findings(wait)}

    def break_lock(self, name="n", wait=PATIENCE, immediate=False):
        call("break", self.handle, name.encode(), immediate, _ms(wait), byref(result := _Broken()))
        return result.copy()

    def period(self, length):
        call("once_period", self.handle, _ms(length), _ms(0), byref(period := _Period()))
        return period

    def tokens(self, wait=PATIENCE):
        call("tokens_get", self.handle, _ms(wait), byref(result := _Tokens()))
        return result.copy()

    def advance_tokens(self, to=0, wait=PATIENCE):
        call("tokens_advance", self.handle, c_int64(to), _ms(wait), byref(_Tokens()))


class Lock:
    def __init__(self, client, handle):
        self.client, self._handle, self._last_token = client, handle, None

    @property
    def handle(self):
        assert self._handle and self.client.handle, "the lock has been freed"
        return self._handle

    @property
    def token(self):
        """Remains available after the release."""
        return library.pawl_token(self.handle) if self._handle else self._last_token

    def token_at(self, index):
        return library.pawl_token_at(self.handle, c_size_t(index))

    @property
    def slot(self):
        return library.pawl_slot(self.handle)

    @property
    def held(self):
        return library.pawl_check(self.handle) == 0

    @property
    def remaining(self):
        return library.pawl_remaining_ms(self.handle) / 1000

    @property
    def assured(self):
        return library.pawl_assured_ms(self.handle) / 1000

    @property
    def lost_fd(self):
        return library.pawl_lost_fd(self.handle)

    @property
    def holding_fds(self):
        descriptors = (c_int * 8)()
        return descriptors[: library.pawl_holding_fds(self.handle, descriptors, 8)]

    def await_grant(self, within=HANDOVER):
        """Assert that the client's next event grants this lock, and return the lock."""
        event = self.client.await_grant(within)
        assert (event.lock, event.token) == (self.handle.value, self.token)
        return self

    def lost_within(self, duration):
        return bool(readable([self.lost_fd], duration)) and not self.held

    def stays_held(self, duration):
        return not readable([self.lost_fd], duration) and self.held

    def verify(self, wait=PATIENCE):
        call("verify", self.handle, _ms(wait))

    def extend(self, ttl):
        call("extend", self.handle, _ms(ttl), _ms(PATIENCE))

    def release_after(self, delay):
        call("release_after", self.handle, _ms(delay), _ms(PATIENCE))

    def is_done(self, period):
        call("once_check", self.handle, byref(period), _ms(PATIENCE), byref(done := c_int()))
        return bool(done)

    def commit(self, period):
        call("once_commit", self.handle, byref(period), _ms(PATIENCE))

    def detach(self, ttl=LONG_TTL, wait=PATIENCE):
        ticket = ctypes.create_string_buffer(64)
        call("detach", self.handle, _ms(ttl), _ms(wait), ticket)
        return ticket.value

    def release(self, wait=PATIENCE):
        handle, self._last_token, self._handle = self.handle, self.token, None
        call("release", handle, _ms(wait))

    def abandon(self, wait=0):
        """Release or cancel the lock, whatever its state."""
        with contextlib.suppress(Error):
            self.release(wait)
