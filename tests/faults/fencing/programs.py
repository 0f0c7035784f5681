"""Generates programs for two holders, and checks the rule of docs/fencing.md against them.

A program interleaves the steps of two holders, each on its own connection. Their tokens rise, are
equal or fall, as if two primaries had issued them. A write adds 1 to the value that its holder read
last, so the counter must equal the number of committed writes. A holder leaves out what no fence
can see:

  - a write outside of a fenced transaction
  - a write that uses a read from before the lock, or from another transaction that began before it
  - a forgotten seal, if the other holder seals the same token

It still makes the mistakes that pawl must refuse: it forgets the seal, locks inside a transaction,
or seals on another connection while its own has an old snapshot. After an error, it rolls back and
goes on. At the end, a third holder must be able to write.

The steps run one at a time, so a seed reproduces a program. A step that would wait for the other
holder fails at once. test_fencing.py covers the waits.
"""

import collections
import contextlib
import itertools
import os
import random
from unittest import mock

from . import stores
from .binding import pawl

PROGRAMS = 2000 if os.environ.get("PAWL_TEST_FULL") else 200  # for each isolation level
TOKENS = {"rising": (7, 8), "equal": (7, 7), "falling": (8, 7)}

locks = pawl.Client("mem:programs")
accounts = itertools.count(10**6)


def levels(kind):
    """For each isolation level, returns a statement that selects it, and one that forbids waits."""
    dialect = getattr(kind, "dialect", None)
    if not dialect:
        return {"no transactions": []}
    if dialect == "sqlite":
        return {"SERIALIZABLE": ["PRAGMA read_uncommitted = off", "PRAGMA busy_timeout = 0"]}

    names = ["READ UNCOMMITTED", "READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE"]
    if dialect == "postgresql":
        return {
            name: [f"SET default_transaction_isolation = '{name}'", "SET lock_timeout = 1"]
            for name in names[1:]
        }
    return {
        name: [
            f"SET SESSION TRANSACTION ISOLATION LEVEL {name}",
            "SET innodb_lock_wait_timeout = 0",
        ]
        for name in names
    }


def generate_script(choice, may_forget):
    """Returns the steps of one holder. Any order is possible, but useful ones are likely."""

    def maybe(probability, *steps):
        return steps if choice.random() < probability else ()

    def end(probability_of_commit):
        return "commit" if choice.random() < probability_of_commit else "rollback"

    lock = choice.choice(["lock", "lock_with_pool"])
    if may_forget and choice.random() < 0.2:
        lock = "lock_without_seal"

    # First a holder prepares, in one of several ways. Then it tries to write.
    preparation = choice.choice([["read"], ["read"], ["begin", "fence", "read"], []])
    steps = [*maybe(0.3, "begin", "read"), lock, *preparation, *maybe(0.6, end(0.5))]
    for _ in range(choice.randint(1, 2)):
        steps += ["begin", *maybe(0.1, "read"), "fence", *maybe(0.5, "read"), "write", end(0.9)]
    for _ in range(choice.choice([0, 0, 1, 3])):
        step = choice.choice(["read", "begin", "fence", "write", "commit", "rollback"])
        steps.insert(choice.randrange(len(steps)), step)
    return steps


def generate(seed):
    """Returns a key of TOKENS, and pairs of a holder's index and a step."""
    choice = random.Random(seed)
    order = choice.choice(list(TOKENS))
    scripts = [generate_script(choice, may_forget=order != "equal") for _ in range(2)]
    program, holder, unrest = [], 0, choice.choice([0, 0, 0.2])
    while any(scripts):
        # A pause is likeliest between transactions.
        is_between = scripts[holder] and scripts[holder][0].startswith(("begin", "lock"))
        if not scripts[holder] or choice.random() < (0.5 if is_between else unrest):
            holder = 1 - holder
        if scripts[holder]:
            program.append((holder, scripts[holder].pop(0)))
    return order, program


def target_of(store):
    """Returns what the option `seal` takes."""
    if isinstance(store, stores.Recipe):
        return store.recipe
    return getattr(store, "db", None) or getattr(store, "redis", None) or store.server


class Holder:
    """An impossible step returns False. A store without SQL checks and commits within a write."""

    def __init__(self, store, pool, account, tokens):
        self.store, self.pool, self.account, self.tokens = store, pool, account, tokens
        self.is_sql = isinstance(store, stores.Sql)
        self.grant = None
        self.has_sealed = self.is_open = self.is_fenced = self.has_written = False
        self.began_before_lock = False
        self.value = None  # the last read, if a write may use it
        self.committed = 0

    def seal(self, store, grant):
        """Acquires a real lock that reports the chosen token.

        The holder goes on after its release.
        """
        with mock.patch.object(pawl.Lock, "grants", [grant]):
            locks.acquire(grant.name, seal=target_of(store)).release()

    def acquire(self, store):
        grant = pawl.Grant(f"program{self.account}", next(self.tokens), "redis")
        if store:
            self.seal(store, grant)
        self.grant, self.has_sealed, self.began_before_lock = grant, bool(store), self.is_open

    def lock(self):
        self.acquire(self.store)

    def lock_with_pool(self):
        self.acquire(self.pool)

    def lock_without_seal(self):
        self.acquire(None)

    def begin(self):
        if self.is_open or not self.is_sql:
            return False
        self.store.query("BEGIN")
        self.is_open = True

    def fence(self):
        if not self.grant:
            return False
        if self.is_sql:
            pawl.fence(self.store.db, self.grant)
            self.is_open = True  # sqlite3 begins by itself
        self.is_fenced = True

    def read(self):
        if not (self.grant or self.is_sql):
            return False
        value = self.store.read(self.grant, self.account) or 0
        self.value = value if self.grant else None

    def write(self):
        if not self.is_fenced or self.has_written or self.value is None:
            return False

        change = self.account, self.value + 1
        if self.is_sql:
            self.store.query(
                f"UPDATE accounts SET balance = {self.value + 1} WHERE id = {self.account}"
            )
        else:
            self.store.sealed.add((self.grant.name, self.grant.token))
            self.store.fenced(self.grant, change)
        self.has_written = True
        if not self.is_sql:
            self.commit()

    def commit(self):
        if self.is_sql:
            self.store.db.commit()
        self.committed += self.has_written
        self.forget()

    def rollback(self):
        if self.is_sql:
            self.store.db.rollback()
        self.forget()

    def forget(self):
        if self.has_written or self.began_before_lock:
            self.value = None
        self.is_open = self.is_fenced = self.has_written = self.began_before_lock = False


class SealIsNotStrict(Holder):
    def seal(self, store, grant):
        pawl.seal(target_of(store), grant)


class CheckRaisesTheFence(Holder):
    def fence(self):
        if self.grant:
            pawl.seal(target_of(self.pool), self.grant)
        return super().fence()


def run(program, holders, last, counts):
    """Returns the steps that ran, if they lost an update. `last` may wait, as for autovacuum."""
    trace = []
    refusals = pawl.StaleToken, pawl.InvalidArgument
    if last.is_sql:
        refusals += (last.store.db.OperationalError,)
        last.store.query(f"INSERT INTO accounts VALUES ({last.account}, 0)")
        last.commit()

    for index, step in program:
        try:
            if getattr(holders[index], step)() is not False:
                trace.append(f"{'AB'[index]} {step}")
        except refusals as error:
            assert holders[1 - index].grant or not isinstance(error, pawl.StaleToken), trace
            trace.append(f"{'AB'[index]} {step} (refused)")
            counts["refusals"] += 1
            holders[index].rollback()

    for holder in holders:
        holder.rollback()
        counts["forgotten seals"] += bool(holder.grant and not holder.has_sealed)
        counts["unsealed writes"] += 0 if holder.has_sealed else holder.committed
    for step in last.lock, last.begin, last.fence, last.read, last.write, last.commit:
        step()
    assert last.committed == 1

    writes = sum(holder.committed for holder in holders)
    counts["writes"] += writes
    counts["with writes by both"] += all(holder.committed for holder in holders)
    return trace if last.store.read(last.grant, last.account) != writes + 1 else None


def violations(kind, holder, level, seeds, counts):
    """Yields the programs that have lost an update."""
    clients = patient, pool, *impatient = [kind() for _ in range(4)]
    with contextlib.ExitStack() as stack:
        for client in clients:
            for statement in levels(kind)[level][: 1 if client is patient else 2]:
                client.query(statement)
            if isinstance(client, stores.Sql):
                stack.callback(client.db.close)

        for seed, account in zip(seeds, accounts):
            patient.forget_data()
            order, program = generate(seed)
            counts[order] += 1
            tokens = iter([*TOKENS[order], 9])
            holders = [holder(client, pool, account, tokens) for client in impatient]
            if trace := run(program, holders, Holder(patient, None, account, tokens), counts):
                yield f"{level}, seed {seed}, {order} tokens: {', '.join(trace)}"


def check(kind):
    first = int(os.environ.get("PAWL_TEST_SEED", 0))
    count = PROGRAMS // 50 if kind is stores.MySQL else PROGRAMS  # MySQL waits for at least 1 s
    if issubclass(kind, stores.Recipe):
        count //= 5  # these clients and servers are much slower
    for level in levels(kind):
        counts = collections.Counter(programs=count)
        found = list(violations(kind, Holder, level, range(first, first + count), counts))
        print(f"# {kind.__name__}, {level}: {len(found)} violations, {dict(counts)}")
        assert not found, found[0]
        assert counts["unsealed writes"] == 0


def check_mistakes(kind):
    level = next(iter(levels(kind)))
    mistakes = [(kind, SealIsNotStrict), (kind, CheckRaisesTheFence)]
    if issubclass(kind, stores.Recipe):
        edits = {"LaxSeal": kind.lax_seal, "LaxWrite": kind.lax_write}
        mistakes = [(type(name, (kind,), {"edit": edits[name]}), Holder) for name in edits]

    for broken, holder in mistakes:
        with contextlib.closing(
            violations(broken, holder, level, range(3000), collections.Counter())
        ) as found:
            print(f"# {broken.__name__}, {holder.__name__}: {next(found)}")
