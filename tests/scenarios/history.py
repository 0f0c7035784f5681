"""Checks a record of what workers did with locks. docs/internals/testing.md states the rules.

    result = check([Hold("a", 1, start=0, end=10), Hold("b", 2, start=9, end=12)])
    assert result.counts == {"overlap": 1}

Events can be in any order, and times are on one clock. Record the start of a hold after the acquire
returns, and its end before calling release, so that every reported overlap is real. Events whose
order is ambiguous are never reported. Record a set of names as one hold per name.
"""

import math
from collections import Counter, defaultdict, namedtuple
from dataclasses import dataclass, field
from operator import attrgetter

OPEN = math.inf  # the end of a hold that was never seen to end


@dataclass(slots=True, eq=False)
class Event:
    worker: str
    token: int  # 0 exempts the event from the rules about tokens
    start: float
    end: float = OPEN
    lock: str = "lock"  # for a write, the name of the resource
    shared: bool = False

    def __str__(self):
        return (
            f"{'shared ' * self.shared}{type(self).__name__.lower()} by {self.worker} with "
            f"token {self.token} from {self.start:.6f} to {self.end:.6f}"
        )


@dataclass(slots=True, eq=False)
class Hold(Event):
    """From the grant to the release or the detected loss."""

    requested: float = -math.inf  # when the acquire was called, if that is known
    lost: bool = False
    semaphore: str = None  # for the hold of a slot; `lock` is then the name of the slot
    slots: int = 0


class Act(Event):
    """An action that relies on the lock."""


class Write(Event):
    """A write that a resource accepted. Do not record the writes that a fence rejected."""


class Violation(namedtuple("Violation", "kind event other")):
    """`event` breaks a rule, and `other` shows that.

    overlap         an exclusive hold began during another exclusive hold
    shared_overlap  a shared and an exclusive hold overlap
    over_limit      a semaphore had more holders than slots
    token_fell      a later grant has a lower token
    token_repeated  two grants of a lock have the same token
    late_act        an action outlasted its hold, or overlapped a later grant
    stale_write     a write was accepted after one with a higher token
    """

    def __str__(self):
        return f"{self.kind} on {self.event.lock}: {self.event}, but {self.other}"


@dataclass
class Result:
    violations: list = field(default_factory=list)
    permitted_overlaps: int = 0  # pairs of holds that `can_have_lost` explains
    concurrent_readers: int = 0  # pairs of overlapping shared holds
    most_holders: int = 0  # of any semaphore at one time

    @property
    def counts(self):
        """The number of violations of each kind that occurred."""
        return Counter(violation.kind for violation in self.violations)

    def report(self, kind, event, other):
        self.violations.append(Violation(kind, event, other))


def check(events, can_have_lost=lambda hold, before: False, can_be_outdated=lambda hold: False):
    """Return the Result for a list of Hold, Act and Write.

    `can_have_lost(hold, before)` returns whether the service can have lost the grant of `hold`
    before a given time. That permits an overlap. The history shows when a grant arrived, not when
    the service made it. So the hold that starts later can have the earlier grant and a lower token:

        service   grants 7 to A    loses its data    grants 8 to B
        callers                                          B holds 8    A holds 7

    `can_be_outdated(hold)` returns whether a primary that was already replaced can have made the
    grant. That permits a lower token, but no stale write.
    """
    result = Result()
    events = sorted(events, key=attrgetter("start", "end"))

    for of_lock in _group(events, "lock").values():
        holds, acts, writes = (
            [each for each in of_lock if isinstance(each, kind)] for kind in (Hold, Act, Write)
        )
        _check_overlaps(result, holds, can_have_lost)
        _check_tokens(result, holds, can_have_lost, can_be_outdated)
        _check_acts(result, holds, acts)
        for write, higher in _ended_with_higher_token(writes):
            result.report("stale_write", write, next(higher))

    slots = [each for each in events if isinstance(each, Hold) and each.slots]
    for holds in _group(slots, "semaphore").values():
        _check_semaphore(result, holds)
    return result


def _group(events, *attributes):
    key, groups = attrgetter(*attributes), defaultdict(list)
    for event in events:
        groups[key(event)].append(event)
    return groups


def _with_active(holds):
    """Yield each hold with the earlier holds that have not ended at its start."""
    active = []
    for hold in holds:
        active = [other for other in active if other.end > hold.start]
        yield hold, active
        active.append(hold)


def _check_overlaps(result, holds, can_have_lost):
    for hold, active in _with_active(holds):
        forbidden = []
        for other in active:
            if hold.shared and other.shared:
                result.concurrent_readers += 1
            elif can_have_lost(other, hold.start) or can_have_lost(hold, other.start):
                result.permitted_overlaps += 1
            else:
                forbidden.append(other)
        if forbidden:
            other = max(forbidden, key=attrgetter("end"))
            kind = "shared_overlap" if hold.shared or other.shared else "overlap"
            result.report(kind, hold, other)


def _check_semaphore(result, holds):
    """If the holders disagree about the limit, the largest one applies.

    Two holders of one slot count once, because _check_overlaps judges them.
    """
    for hold, active in _with_active(holds):
        holders = [*active, hold]
        result.most_holders = max(result.most_holders, len(holders))
        if len({each.lock for each in holders}) > max(each.slots for each in holders):
            result.report("over_limit", hold, active[-1])


def _ended_with_higher_token(events):
    """Yield each event that started after one with a higher token ended, and an iterator of those.

    Equal times count only if the earlier event has a duration.
    """
    by_end = sorted(events, key=attrgetter("end", "start"))
    ended = highest = 0
    for event in events:
        while ended < len(by_end) and (by_end[ended].end, by_end[ended].start) < (event.start,) * 2:
            highest = max(highest, by_end[ended].token)
            ended += 1
        if 0 < event.token < highest:
            yield event, (each for each in reversed(by_end[:ended]) if each.token > event.token)


def _check_tokens(result, holds, can_have_lost, can_be_outdated):
    fell = {}

    # This rule depends on mutual exclusion. If a lock was already lost when the acquire returned,
    # for example after a pause, it can have been granted at any time after the request.
    for hold, higher in _ended_with_higher_token(holds):
        if hold.lost and hold.start == hold.end and hold.requested > -math.inf:
            continue
        for other in higher:
            if not (hold.shared and other.shared) and not can_have_lost(hold, other.start):
                fell[hold] = other
                break

    # A grant follows every grant that arrived before its request. That includes shared holds.
    arrived, highest = 0, None
    for hold in sorted(holds, key=attrgetter("requested")):
        while arrived < len(holds) and holds[arrived].start < hold.requested:
            if not highest or holds[arrived].token > highest.token:
                highest = holds[arrived]
            arrived += 1
        if highest and 0 < hold.token < highest.token:
            fell.setdefault(hold, highest)

    for hold, other in fell.items():
        if not can_be_outdated(hold):
            result.report("token_fell", hold, other)
    for token, (first, *repeats) in _group(holds, "token").items():
        for hold in repeats if token else ():
            result.report("token_repeated", hold, first)


def _check_acts(result, holds, acts):
    by_worker = _group(holds, "worker")

    def own_hold(act):
        if act.token:
            own = [hold for hold in by_worker[act.worker] if hold.token == act.token]
            return max(own, key=attrgetter("end"), default=None)
        own = [hold for hold in by_worker[act.worker] if hold.start <= act.start]
        return own[-1] if own else None

    own = {act: own_hold(act) for act in acts}
    shared = {each for each in holds + acts if each.shared or own.get(each) and own[each].shared}

    for act, hold in own.items():
        newer = [
            each
            for each in holds + acts
            if 0 < act.token < each.token
            and each.start < act.end
            and not (act in shared and each in shared)
        ]
        if hold and act.end > hold.end:
            result.report("late_act", act, hold)
        elif newer:
            result.report("late_act", act, min(newer, key=attrgetter("start")))
