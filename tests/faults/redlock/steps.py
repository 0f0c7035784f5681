"""Runs the Redlock scripts one call at a time, so that a test controls the order, loss and
duplication of requests.

Owners are single letters. Tokens are relative to the initial floor, so the first token is 1.
"""

import enum
import functools
import runpy

from faults.redis.common import now_us
from faults.redlock.common import metadata
from harness.process import SOURCE
from harness.servers import Redis
from harness.timing import wait_until

FLOOR = 10**15
LOCK, COUNTER, METADATA, LEASES = "pawl:n", "pawl:%c:n", "pawl:%r", "pawl:%r:leases"
QUEUE = "pawl:%l:n", "pawl:%t:n"

# These constants are those of src/backends/redlock/layout.h.
READ, PREPARE, BUMP_EPOCH, RESTORE, ADVANCE, TRUST, FORCE = "LPBSATF"
OWNER_LENGTH = 48


class Abstention(enum.Enum):
    """Why an instance does not vote."""

    EMPTY, RESTARTED, WRONG_EPOCH, WAITING = "UREW"

    def __bool__(self):
        return False


EMPTY, RESTARTED, WRONG_EPOCH, WAITING = Abstention
BUSY = 0

_expand = runpy.run_path(SOURCE / "src/net/resp/embed.py")["expand"]


@functools.cache
def _script(name):
    return "".join(_expand(SOURCE / f"src/backends/redlock/lua/{name}.lua", {}))


def _value(owner):
    return owner * OWNER_LENGTH + "1700000000000"


class Instance(Redis):
    """An initialized instance. Requests use the current `args.epoch` and `args.ttl_ms`."""

    def __init__(self, args):
        super().__init__()
        self.args = args
        assert self.acquire("A") == EMPTY
        assert self.recover(PREPARE, args.epoch) and self.recover(RESTORE, args.epoch, self.marker)

    def _run(self, script, keys, *arguments):
        return self("EVAL", _script(script), len(keys), *keys, *arguments)

    def acquire(self, owner, hint=0):
        """Return the proposed token, BUSY or an Abstention."""
        reply = self._run(
            "acquire",
            [LOCK, COUNTER, METADATA, *QUEUE, LEASES],
            _value(owner),
            self.args.ttl_ms,
            hint and FLOOR + hint,
            self.args.epoch,
        )
        if isinstance(reply, list):
            return BUSY
        return int(reply[1:17]) - FLOOR if reply[0] == "G" else Abstention(reply[0])

    def acquire_after_delay(self, owner):
        return wait_until(lambda: self.acquire(owner))

    def commit(self, owner, token, epoch=None, new_ceiling=""):
        """Return True, False or an Abstention."""
        reply = self._run(
            "commit",
            [METADATA, LOCK, COUNTER, LEASES],
            self.args.epoch if epoch is None else epoch,
            owner * OWNER_LENGTH,
            self.args.ttl_ms,
            FLOOR + token,
            new_ceiling,
        )
        return reply == "S1" if reply[0] == "S" else Abstention(reply[0])

    def renew(self, owner, token):
        return self.commit(owner, token, epoch="")

    def repair(self, owner, token):
        """The first step of a repair. Return the proposed ceiling or BUSY."""
        proposal = self._run(
            "repair", [METADATA, LOCK, COUNTER], _value(owner), 60000, FLOOR + token
        )[0]
        return proposal and proposal - FLOOR

    def raise_ceiling(self, owner, ceiling, new_ceiling):
        return self.commit(owner, ceiling, new_ceiling=FLOOR + new_ceiling)

    def release(self, owner):
        self._run(
            "release", [LOCK, *QUEUE, METADATA, LEASES], "pawl:%w:", "no", owner * OWNER_LENGTH
        )

    def recover(self, step, epoch, marker="", floor=0, delay_ms=0):
        """Return whether the step was applied. Set `floor`, `delay_ms` and `marker` if reported."""
        reply = self._run(
            "recover",
            [METADATA, "pawl:%r:mark", LEASES],
            step,
            epoch,
            now_us() // 1000,
            marker,
            FLOOR + floor,
            delay_ms,
        )
        if reply[1]:
            self.floor, self.delay_ms = int(reply[1].split()[0]) - FLOOR, int(reply[5])
        if reply[4]:
            self.marker = reply[4]
        return reply[0] == 1

    def required_delay_ms(self):
        self.recover(READ, "")
        return self.delay_ms

    def set_time(self, field, ms):
        self("SET", METADATA, " ".join((metadata(self) | {field: f"{ms:013}"}).values()))

    def owner(self):
        return (self("GET", LOCK) or "").partition(":")[2][:1]

    def expire(self):
        self("DEL", LOCK)

    def flush(self):
        self("FLUSHALL")
