"""Generates programs for two holders, and checks the rules of docs/fencing.md against them.

A program interleaves the steps of an old and a new holder, each on its own connection. A write adds
1 to the value that its holder read last, so the counter must equal the number of committed writes.
A holder leaves out the writes that break a rule which pawl cannot enforce:

  - a write outside of a fenced transaction
  - a write that uses a read, unless a seal or the fence of the same transaction came before that read
  - at READ UNCOMMITTED, a write that uses a read from outside of a fenced transaction

It still makes the mistakes that pawl must refuse, such as a seal or a late fence in a transaction
that read before the lock was acquired. After an error, it rolls back and goes on. At the end, the new
holder must be able to write by the rules.

The steps run one at a time, so a seed reproduces a program. A step that would wait for the other
holder fails at once. test_fencing.py covers the waits.
"""
import collections
import contextlib
import itertools
import os
import random

from .binding import pawl

PROGRAMS = 2000 if os.environ.get("PAWL_TEST_FULL") else 150  # for each isolation level

locks = pawl.Client("mem:programs")
accounts = itertools.count(10**6)


def levels(dialect):
    """For each isolation level, returns a statement that selects it, and one that forbids waits."""
    if dialect == "sqlite":
        return {mode: [f"PRAGMA journal_mode = {mode}", "PRAGMA busy_timeout = 0"] for mode in ("DELETE", "WAL")}

    names = ["READ UNCOMMITTED", "READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE"]
    if dialect == "postgresql":
        return {name: [f"SET default_transaction_isolation = '{name}'", "SET lock_timeout = 1"] for name in names[1:]}
    return {name: [f"SET SESSION TRANSACTION ISOLATION LEVEL {name}", "SET innodb_lock_wait_timeout = 0"]
            for name in names}


def generate_script(choice):
    """Returns the steps of one holder. Any order is possible, but useful ones are likely."""
    def maybe(probability, *steps):
        return steps if choice.random() < probability else ()

    def end(probability_of_commit):
        return "commit" if choice.random() < probability_of_commit else "rollback"

    # First a holder prepares, in one of several ways. Then it tries to write.
    is_open = choice.random() < 0.4
    preparation = choice.choice([["seal", "read"], ["seal", "read"], ["begin", "fence", "read"], []])
    steps = [*["begin", "read"] * is_open, "acquire", *preparation, *maybe(0.85, end(0.5))]
    for _ in range(choice.randint(1, 2)):
        steps += ["begin", *maybe(0.1, "read"), "fence", *maybe(0.5, "read"), "write", end(0.9)]
    for _ in range(choice.choice([0, 0, 1, 3])):
        step = choice.choice(["read", "seal", "begin", "fence", "write", "commit", "rollback"])
        steps.insert(choice.randrange(len(steps)), step)
    return steps


def generate(seed):
    """Returns pairs of a holder and a step."""
    choice = random.Random(seed)
    scripts = {"old": generate_script(choice), "new": generate_script(choice)}
    program, holder, unrest = [], choice.choice(list(scripts)), choice.choice([0, 0, 0.2])
    while any(scripts.values()):
        # The new holder cannot acquire the lock first. A pause is likeliest between transactions.
        is_early = scripts["new"][:1] == ["acquire"] and "acquire" in scripts["old"]
        if not scripts[holder] or choice.random() < (0.5 if scripts[holder][0] in ("begin", "acquire") else unrest):
            holder = "new" if holder == "old" else "old"
        if scripts[holder] and not (holder == "new" and is_early):
            step = scripts[holder].pop(0)
            program += [("old", "lose")] * ((holder, step) == ("new", "acquire")) + [(holder, step)]
    return program


class Holder:
    """Follows the rules. A step that is not possible returns False."""

    def __init__(self, store, account, level):
        self.store, self.account, self.reads_dirty = store, account, level == "READ UNCOMMITTED"
        self.lock = self.grant = None
        self.has_sealed = self.is_open = self.is_fenced = self.has_written = False
        self.value = None  # the last read, if a write may use it
        self.value_is_sealed = False
        self.committed = 0

    def acquire(self):
        self.lock = locks.acquire(f"program{self.account}")
        self.grant = pawl.Grant(self.lock.name, self.lock.token)

    def lose(self):
        self.lock.release()  # The holder goes on with its token.

    def seal(self):
        if not self.grant:
            return False
        pawl.seal(self.store.db, self.grant)
        self.has_sealed = True

    def begin(self):
        if self.is_open:
            return False
        self.store.query("BEGIN")
        self.is_open = True

    def fence(self):
        if not self.grant:
            return False
        pawl.fence(self.store.db, self.grant)
        self.is_fenced = self.is_open = True  # sqlite3 begins by itself

    def read(self):
        value = self.store.read(None, self.account)
        self.value = value if self.is_fenced or self.has_sealed and not self.reads_dirty else None
        self.value_is_sealed = self.has_sealed

    def write(self):
        if not self.is_fenced or self.has_written or self.value is None:
            return False
        self.store.query(f"UPDATE accounts SET balance = {self.value + 1} WHERE id = {self.account}")
        self.has_written = True

    def commit(self):
        self.store.db.commit()
        self.committed += self.has_written
        self.forget()

    def rollback(self):
        self.store.db.rollback()
        self.forget()

    def forget(self):
        if self.has_written or not self.value_is_sealed:
            self.value = None
        self.is_open = self.is_fenced = self.has_written = False


class TrustsAFencedRead(Holder):
    """Uses a read of a fenced transaction in a later one, without a seal."""

    def read(self):
        super().read()
        self.value_is_sealed = True


class SealsInATransaction(Holder):
    """Hides its transaction from pawl, so that a seal joins it."""

    def seal(self):
        if not (self.grant and self.is_open):
            return super().seal()
        pawl.seal(pawl.Adapter(self.store.dialect, self.store.query, lambda: None), self.grant)
        self.has_sealed = True


def run(program, old, new, store, counts):
    """Returns the steps that ran, if they have lost an update. `store` may wait, as for autovacuum."""
    trace = []
    store.query(f"INSERT INTO accounts VALUES ({new.account}, 0)")
    store.db.commit()

    for name, step in program:
        holder = old if name == "old" else new
        try:
            if getattr(holder, step)() is not False:
                trace.append(f"{name} {step}")
        except (pawl.StaleToken, pawl.InvalidArgument, store.db.OperationalError) as error:
            assert holder is old or not isinstance(error, pawl.StaleToken), trace
            trace.append(f"{name} {step} (refused)")
            counts["refusals"] += 1
            holder.rollback()

    old.rollback()
    new.rollback()
    new.store = store
    counts["with writes by both"] += bool(old.committed and new.committed)
    for step in new.seal, new.begin, new.fence, new.read, new.write, new.commit, new.lose:
        assert step() is not False

    counts["writes"] += old.committed + new.committed
    return trace if store.read(None, new.account) != old.committed + new.committed else None


def violations(kind, holder, level, seeds, counts):
    """Yields the programs that have lost an update."""
    stores = patient, *impatient = kind(), kind(), kind()
    with contextlib.ExitStack() as stack:
        for store in stores:
            stack.callback(store.db.close)
            for statement in levels(kind.dialect)[level][:1 if store is patient else 2]:
                store.query(statement)
        for seed, account in zip(seeds, accounts):
            holders = (holder(store, account, level) for store in impatient)
            if trace := run(generate(seed), *holders, patient, counts):
                yield f"{level}, seed {seed}: {', '.join(trace)}"


def check(kind):
    first = int(os.environ.get("PAWL_TEST_SEED", 0))
    count = PROGRAMS // 50 if kind.dialect == "mysql" else PROGRAMS  # MySQL waits for at least 1 s
    for level in levels(kind.dialect):
        counts = collections.Counter(programs=count)
        found = list(violations(kind, Holder, level, range(first, first + count), counts))
        print(f"# {kind.dialect}, {level}: {len(found)} violations, {dict(counts)}")
        assert not found, found[0]


def check_mistakes(kind):
    level = "WAL" if kind.dialect == "sqlite" else "REPEATABLE READ"
    for holder in TrustsAFencedRead, SealsInATransaction:
        with contextlib.closing(violations(kind, holder, level, range(3000), collections.Counter())) as found:
            print(f"# {kind.dialect}, {holder.__name__}: {next(found)}")
