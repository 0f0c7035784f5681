"""Calls a backend's operations directly, without the core's retries and renewals.

An operation returns True if it succeeded and False if the server declined it. It raises an error of
libpawl if it certainly had no effect, and Indeterminate if it may have had one.

A refused connection is tried again, and must be refused again.
"""

import ctypes
from ctypes import POINTER, c_bool, c_char_p, c_int, c_int64, c_void_p

from harness.libpawl import Error, Unreachable, _Error
from harness.process import BUILD, defer
from harness.refusals import assert_keeps_failing
from harness.timing import LONG_TTL, PATIENCE

library = ctypes.CDLL(BUILD / "tests/c/system/redis/probe.so")
library.probe_new.restype = library.attempt_new.restype = c_void_p
library.attempt_token.restype = c_int64

OK, REJECTED, INDETERMINATE, FAILED = range(4)  # enum op_result
WAIT_MS = 1000 * PATIENCE


class Indeterminate(Exception):
    pass


class _Record(ctypes.Structure):
    _fields_ = [
        ("name", c_char_p),
        ("holder_info", c_char_p),
        ("token", c_int64),
        ("since_ms", c_int64),
        ("remaining_ms", c_int64),
        ("overdue_ms", c_int64),
        ("shared", c_bool),
        ("position", c_int),
    ]


class _Handle:
    @property
    def error(self):
        return _Error.from_address(self.handle.value).copy()

    def _outcome(self, result):
        if result == INDETERMINATE:
            raise Indeterminate(self.error.message)
        if result == FAILED:
            raise Error.by_code.get(self.error.code, Error)(self.error.message)
        return result == OK


class Probe(_Handle):
    """One connection. probe.c describes the methods that are not defined here."""

    def __init__(self, url, connect=True, backend="redis"):
        module = BUILD / f"src/backends/{backend}/pawl-{backend}.so"
        self.handle, self._attempts = c_void_p(library.probe_new(bytes(module))), []
        defer(self._close)
        self._outcome(library.probe_open(self.handle, url.encode()))
        if connect:
            try:
                self.connect()
            except Error as error:
                if not isinstance(error, Unreachable):
                    assert_keeps_failing(type(error), None, self.connect)
                raise

    def _close(self):
        for attempt in self._attempts:
            library.attempt_free(attempt.handle, self.handle)
        library.probe_free(self.handle)

    def __getattr__(self, name):
        function = getattr(library, f"probe_{name}")
        return lambda *arguments: function(self.handle, *arguments)

    def connect(self, wait=PATIENCE):
        wait_ms = -1 if wait is None else round(1000 * wait)
        self._outcome(library.probe_connect(self.handle, wait_ms))

    def subscribe(self):
        self._outcome(library.probe_subscribe(self.handle, WAIT_MS))
        return self

    def attempt(self, name="n", **options):
        self._attempts.append(Attempt(self, name, **options))
        self._outcome(self.create_lease(self._attempts[-1].handle, WAIT_MS))
        return self._attempts[-1]

    def hold(self, name="n", **options):
        attempt = self.attempt(name, **options)
        assert attempt.acquire(), f"{name} is busy"
        return attempt

    def cycle(self, name="n"):
        attempt = self.hold(name)
        assert attempt.release(), f"{name} was lost"
        return attempt.token

    def run(self, operation, attempts, queue=False, after_submit=None, wait=PATIENCE):
        """Submit an operation for each attempt as one pipeline, and return the results.

        `after_submit` is called with the index of each call.
        """
        errors = []  # ctypes would only print them.

        @ctypes.CFUNCTYPE(None, c_int)
        def notify(index):
            try:
                after_submit(index)
            except Exception as error:
                errors.append(error)

        assert self.is_connected(), "the connection has broken"
        handles = (c_void_p * len(attempts))(*(attempt.handle for attempt in attempts))
        if operation == "renew":
            library.probe_renew(self.handle, handles, len(handles), 1000 * wait)
        else:
            library.probe_run(
                self.handle,
                operation.encode(),
                handles,
                len(handles),
                queue,
                1000 * wait,
                after_submit and notify,
            )
        if errors:
            raise errors[0]
        return [library.attempt_result(attempt.handle) for attempt in attempts]

    def list(self, name=None):
        """Return the fields of each holder and waiter."""
        records = []

        @ctypes.CFUNCTYPE(c_bool, POINTER(_Record), c_void_p)
        def append(record, _):
            records.append({field: getattr(record[0], field) for field, _ in _Record._fields_})
            return True

        result = library.probe_list(self.handle, name and name.encode(), append, WAIT_MS)
        assert result == OK or not records, "a failed listing reported records"
        self._outcome(result)
        return records

    def advance(self, to):
        self._outcome(library.probe_advance(self.handle, c_int64(to), WAIT_MS))


class Attempt(_Handle):
    """One request with its own owner ID, and its grant."""

    def __init__(self, probe, name, ttl=LONG_TTL, shared=False, fixed=False, holder_info="pid=1"):
        self.probe, self.name, self.holder_info = probe, name.encode(), holder_info.encode()
        self.handle = c_void_p(library.attempt_new(self.name, self.holder_info, shared, fixed))
        self.set_ttl(ttl)

    def set_ttl(self, ttl):
        library.attempt_set_ttl(self.handle, round(1000 * ttl))

    @property
    def token(self):
        return library.attempt_token(self.handle)

    @property
    def retry_after_ms(self):
        return library.attempt_retry_after_ms(self.handle)

    def _run(self, operation, **options):
        return self._outcome(*self.probe.run(operation, [self], **options))

    def acquire(self, **options):
        return self._run("acquire", **options)

    def acquire_or_queue(self):
        return self._run("acquire", queue=True)

    def renew(self):
        return self._run("renew")

    def verify(self):
        return self._run("verify")

    def release(self):
        return self._run("release")

    def cancel(self):
        return self._run("cancel")
