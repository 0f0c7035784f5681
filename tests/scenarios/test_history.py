"""The history checker. Each case states the exact violations, because a checker that missed them
would let every scenario and every torture run pass."""

import random

import pytest
from scenarios.history import OPEN, Act, Hold, Write, check

pytestmark = pytest.mark.quick


def shared(*arguments, **options):
    return Hold(*arguments, shared=True, **options)


def slot(name, slots, start, end):
    return Hold(name, 0, start, end, lock=name, semaphore="s", slots=slots)


OTHER_LOCK = shared("z", 1, 100, 900, lock="another", requested=50)

# Each case is a valid history, the events that are then added, and the violations that they cause.
CASES = {
    "events in any order": (
        [
            Hold("b", 11, 20, 30),
            Hold("a", 10, 10, 20),
            Hold("a", 12, 30, OPEN),
            shared("c", 9, 0, 9),
            shared("d", 8, 1, 10),
            Act("a", 10, 11, 20),
            Act("b", 11, 20, 30),
            Write("a", 10, 12, 13),
            Write("a", 10, 13, 14),
            Write("b", 11, 21, 22),
        ],
        [],
        {},
    ),
    "simultaneous events have no order": (
        [
            Hold("a", 6, 10, 10),
            Hold("b", 5, 10, 10),
            Hold("c", 7, 10, 20),
            Hold("d", 8, 20, 20),
            Hold("e", 9, 20, 25),
        ],
        [],
        {},
    ),
    "locks are independent": (
        [
            Hold("a", 5, 0, 10),
            Hold("a", 5, 5, 15, lock="m", requested=2),
            Hold("b", 6, 20, 30),
            Hold("b", 6, 16, 17, lock="m", requested=16),
        ],
        [],
        {},
    ),
    "overlap": ([Hold("a", 1, 0, 10), Hold("c", 3, 12, 13)], [Hold("b", 2, 9, 12)], {"overlap": 1}),
    "every overlap with a long hold": (
        [Hold("b", 2, 5, 6), Hold("c", 3, 50, 60)],
        [Hold("a", 1, 0, 100)],
        {"overlap": 2},
    ),
    "overlap within one worker": ([Hold("a", 1, 0)], [Hold("a", 2, 5, 6)], {"overlap": 1}),
    "writer beside readers": (
        [shared("a", 1, 0, 10), shared("b", 2, 5, 20), shared("d", 4, 11, 13)],
        [Hold("c", 3, 10, 12)],
        {"shared_overlap": 2},
    ),
    "more holders than slots": (
        [
            slot("s", 2, 0, 100),
            slot("s#2", 2, 10, 20),
            slot("s#3", 3, 15, 30),
            slot("s#2", 2, 20, 50),
        ],
        [slot("s#3", 2, 40, 60)],
        {"over_limit": 1},
    ),
    "lower token": (
        [Hold("a", 10, 0, 1), Hold("b", 12, 2, 3), Hold("d", 13, 6, 7)],
        [Hold("c", 11, 4, 5)],
        {"token_fell": 1},
    ),
    "old token again": (
        [Hold("a", 99, 0, 1), Hold("b", 100, 2, 3)],
        [shared("c", 99, 4, 5)],
        {"token_fell": 1, "token_repeated": 1},
    ),
    "repeated token, unless it is 0": (
        [Hold("a", 10, 0, 1), Hold("c", 0, 4, 5), Hold("d", 0, 6, 7)],
        [Hold("b", 10, 2, 3)],
        {"token_repeated": 1},
    ),
    "readers are ordered by their requests": (
        [OTHER_LOCK, shared("a", 7, 5, 50, requested=1), shared("b", 6, 6, 50, requested=5)],
        [shared("c", 5, 8, 50, requested=7)],
        {"token_fell": 1},
    ),
    "a hold that breaks both rules counts once": (
        [shared("a", 5, 0, 1), shared("b", 4, 2, 3)],
        [Hold("c", 3, 5, 6, requested=4)],
        {"token_fell": 1},
    ),
    "a grant that is lost on arrival is ordered by its request": (
        [Hold("a", 5, 0, 1), Hold("b", 4, 3, 3, lost=True, requested=0)],
        [Hold("c", 3, 5, 5, lost=True, requested=4), Hold("d", 2, 7, 8, lost=True, requested=0)],
        {"token_fell": 2},
    ),
    "another lock hides no lower token": (
        [OTHER_LOCK, Hold("a", 10, 0, 1), Hold("a", 20, 4, 5)],
        [Hold("b", 9, 2, 3), Hold("b", 19, 6, 7, requested=5)],
        {"token_fell": 2},
    ),
    "action after its hold": (
        [Hold("a", 1, 0, 10), Act("a", 1, 1, 10)],
        [Act("a", 1, 9, 11), Act("a", 1, 20, 21)],
        {"late_act": 2},
    ),
    "action during a newer action": (
        [Act("a", 1, 0, 1), Act("a", 1, 7, 8), Act("b", 2, 8, 9)],
        [Act("a", 1, 8, 9)],
        {"late_act": 1},
    ),
    "action during a newer hold": ([Hold("b", 2, 10, 20)], [Act("a", 1, 5, 11)], {"late_act": 1}),
    "action beside another worker's hold": ([Hold("a", 1, 0, 5), Act("b", 1, 6, 7)], [], {}),
    "actions of readers may overlap": (
        [shared("a", 1, 0, 20), shared("b", 2, 5, 20), Act("a", 1, 10, 11), Act("b", 2, 10, 11)],
        [Act("b", 2, 21, 22), Hold("c", 3, 21, 30)],
        {"late_act": 1},
    ),
    "action without a token": (
        [
            Hold("a", 0, 0, 10),
            Hold("a", 0, 20, 30),
            Act("a", 0, 1, 2),
            Act("a", 0, 25, 26),
            Act("z", 0, 25, 26),
        ],
        [Act("a", 0, 12, 13)],
        {"late_act": 1},
    ),
    "stale write, unless it is concurrent": (
        [Write("b", 2, 10, 11), Write("a", 1, 10, 12)],
        [Write("a", 1, 14, 15)],
        {"stale_write": 1},
    ),
}


@pytest.mark.parametrize("case", CASES)
def test_violations(case):
    valid, added, violations = CASES[case]
    assert check(valid).violations == []
    assert check(valid + added).counts == violations


def test_violation_names_both_events():
    (violation,) = check([Hold("a", 1, 0, 10), Hold("b", 2, 9, 12)]).violations
    assert str(violation) == (
        "overlap on lock: hold by b with token 2 from 9.000000 to 12.000000, "
        "but hold by a with token 1 from 0.000000 to 10.000000"
    )


def test_late_action_cites_the_earliest_newer_grant():
    result = check([earliest := Hold("c", 3, 10, 12), Hold("b", 2, 14, 22), Act("a", 1, 13, 15)])
    assert [each.other for each in result.violations if each.kind == "late_act"] == [earliest]


def test_counts_concurrent_holders():
    assert check(CASES["more holders than slots"][0]).most_holders == 3
    assert check(CASES["writer beside readers"][0]).concurrent_readers == 2


@pytest.mark.parametrize("kind", ["overlap", "token_repeated", "late_act", "stale_write"])
def test_finds_one_violation_in_a_random_history(kind):
    for seed in range(20):
        generator = random.Random(seed)
        position = generator.randrange(1, 50)
        events, token, now = [], 1000, 0
        for i in range(50):
            worker, planted = f"w{generator.randrange(7)}", kind if i == position else None
            token += generator.randint(1, 5)
            start = now + generator.randrange(3)
            end = start + generator.randint(4, 12)
            events += [
                Hold(worker, token, now - 1 if planted == "overlap" else start + 1, end),
                Act(worker, token, start + 2, end + 1 if planted == "late_act" else end - 1),
                Write(worker, token, start + 2, start + 3),
            ]
            if planted == "token_repeated":
                events.append(Hold("w9", token, start, start + 1))
            if planted == "stale_write":
                events.append(Write("w9", token - 1, start + 4, start + 5))
            now = end
        generator.shuffle(events)
        assert check(events).counts == {kind: 1}, seed
