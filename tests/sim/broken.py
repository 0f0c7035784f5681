#!/usr/bin/python3
"""Generates mutants: copies of a source file with one deliberate bug that the simulation must find.

Usage: broken.py NAME SOURCE OUTPUT   writes the mutant NAME of SOURCE to OUTPUT
       broken.py --list               prints "name;source;invariant;bug" for each mutant

A pattern matches regardless of whitespace. The build fails unless it matches exactly once."""
import re
import sys
from collections import namedtuple

# `invariant` names the check in world.c that must detect the bug.
Mutant = namedtuple("Mutant", "source invariant bug original replacement")

EACH_FAILED_RENEWAL = "if (result != OP_OK) for (int i = 0; i < batch->n; i++) "

MUTANTS = {
    "grant_timed_from_reply": Mutant(
        source="core/lock.c",
        invariant="the service confirms every held lock",
        bug="a grant's deadline counts from the reply instead of the request",
        original="lock->last_sent_ns, lock->grant.remaining_ms)",
        replacement="client_now(lock->client), lock->grant.remaining_ms)",
    ),
    "renewal_timed_from_reply": Mutant(
        source="core/lease.c",
        invariant="the service confirms every held lock",
        bug="a renewal's deadline counts from the reply instead of the request",
        original="batch.result[i], batch.sent_ns,",
        replacement="batch.result[i], client_now(client),",
    ),
    "failed_renewal_rejected": Mutant(
        source="core/lease.c",
        invariant="a valid lock is not reported lost",
        bug="a renewal without a reply counts as rejected",
        original=EACH_FAILED_RENEWAL + "batch->result[i] = OP_INDETERMINATE;",
        replacement=EACH_FAILED_RENEWAL + "batch->result[i] = OP_REJECTED;",
    ),
    "failed_renewal_confirmed": Mutant(
        source="core/lease.c",
        invariant="the service confirms every held lock",
        bug="a renewal without a reply counts as confirmed",
        original=EACH_FAILED_RENEWAL + "batch->result[i] = OP_INDETERMINATE;",
        replacement=EACH_FAILED_RENEWAL + "{ batch->result[i] = OP_OK;\n"
        "batch->remaining_ms[i] = batch->backend_leases[i]->ttl_ms; }",
    ),
    "indeterminate_acquire_ignored": Mutant(
        source="core/lock.c",
        invariant="no orphaned holder or waiter remains",
        bug="an acquire without a reply is assumed to have had no effect",
        original="if (result == OP_INDETERMINATE && code == PAWL_OK) {",
        replacement="if (0) {",
    ),
    "no_margin": Mutant(
        source="core/validity.c",
        invariant="the service confirms every held lock",
        bug="the deadline has no safety margin",
        original="clock_after_ms(sent_ns, remaining_ms) - validity->margin_ns",
        replacement="clock_after_ms(sent_ns, remaining_ms)",
    ),
    "renewal_after_deadline": Mutant(
        source="core/validity.c",
        invariant="a lost lock stays lost",
        bug="renewals continue after the deadline",
        original="if (deadline_ns == INT64_MIN || now_ns >= deadline_ns)",
        replacement="if (deadline_ns == INT64_MIN)",
    ),
    "renewal_recreates_grant": Mutant(
        source="backends/mem/store.c",
        invariant="holders exclude each other",
        bug="a renewal recreates an expired grant",
        original="int64_t remaining_ms = -1;",
        replacement="int64_t remaining_ms = -1; struct store_entry *entry = NULL;\n"
        "if (ttl_ms && !find_by_grant(lock, grant)) entry = new_entry(grant->request, 0);\n"
        "if (entry) { entry->token = grant->token; list_append(&lock->holders, entry, link); }",
    ),
    "owner_reused": Mutant(
        source="core/lock.c",
        invariant="the service confirms every held lock",
        bug="all attempts of a client use the same owner ID",
        original="random_bytes(lock->request.owner, sizeof lock->request.owner); *ret = lock;",
        replacement="memcpy(lock->request.owner, &lock->client, sizeof lock->client); *ret = lock;",
    ),
    "no_cancel": Mutant(
        source="core/lock.c",
        invariant="a free lock wakes its waiter",
        bug="an abandoned attempt is not cancelled",
        original="if (!lock->granted && !lock->needs_cleanup) return true;",
        replacement="if (!lock->granted) return true;",
    ),
    "no_loss_event": Mutant(
        source="core/event_queue.c",
        invariant="each loss is reported once",
        bug="a lost lock produces no event",
        original="lock->loss_pending = true; event_enqueue_locked(lock);",
        replacement="",
    ),
    "no_deadline_timer": Mutant(
        source="core/lock.c",
        invariant="each loss is reported once",
        bug="a lock that joins a shared lease does not arm the deadline timer",
        original="event_add_deadline_locked(client, lock_valid_until(lock));",
        replacement="",
    ),
    "late_renewal_revives": Mutant(
        source="core/lease.c",
        invariant="a lost lock stays lost",
        bug="a renewal confirmed after the deadline revives a lost lock",
        original="return validity_next_action(validity, client_now(client)) == VALIDITY_EXPIRED;",
        replacement="return !client && !validity;",
    ),
    "no_local_queue": Mutant(
        source="core/local_queue.c",
        invariant="threads of one client acquire in order",
        bug="threads of one client bypass the local queue",
        original="return queue->n_admitted == 0 || (lock->request.shared && !queue->exclusive);",
        replacement="return queue && lock;",
    ),
    "no_local_wake": Mutant(
        source="core/local_queue.c",
        invariant="every call returns",
        bug="the next lock in the local queue is not woken",
        original="lock_wake_locked(next);",
        replacement="(void)next;",
    ),
    "notification_dropped": Mutant(
        source="core/notifier.c",
        invariant="a free lock wakes its waiter",
        bug="a notification does not wake its waiter",
        original="else lock_wake_locked(lock);",
        replacement="else (void)lock;",
    ),
    "no_listener_handoff": Mutant(
        source="core/notifier.c",
        invariant="a free lock wakes its waiter",
        bug="no thread takes over the notification channel when the listener leaves",
        original="if (client->listener) eventfd_write(client->listener->wake_fd, 1);",
        replacement=";",
    ),
}

if sys.argv[1] == "--list":
    for name, mutant in MUTANTS.items():
        print(f"{name};{mutant.source};{mutant.invariant};{mutant.bug}")
    sys.exit(0)

name, source, output = sys.argv[1:]
mutant = MUTANTS[name]
pattern = r"\s*".join(map(re.escape, re.findall(r"\w+|\S", mutant.original)))
with open(source) as file:
    text, matches = re.subn(pattern, lambda _: mutant.replacement, file.read())
if matches != 1:
    sys.exit(f"broken.py: {name}: expected 1 match in {source}, found {matches}: {mutant.original}")
with open(output, "w") as file:
    file.write(text)
