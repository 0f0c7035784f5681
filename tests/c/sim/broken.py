#!/usr/bin/python3
"""Generates mutants: deliberate bugs that the simulation must find. broken.c enables one at a time.

Usage: broken.py SOURCE      prints SOURCE with all its mutations
       broken.py --sources   lists the files that have mutations
       broken.py --table     prints the table of broken.h

A mutation replaces the expression between backquotes. The text around it only selects the place.
A pattern matches regardless of whitespace. The build fails unless it matches exactly once."""

import re
import sys
from collections import namedtuple

# `invariant` names the check in world.h that must detect the bug. If the core has several defenses
# against it, `also` lists further mutations as (source, original, replacement).
Mutant = namedtuple("Mutant", "invariant bug source original replacement also", defaults=[()])

MUTANTS = {
    "grant_timed_from_reply": Mutant(
        invariant="SERVICE_AGREES",
        bug="a grant's deadline counts from the reply instead of the request",
        source="core/acquire.c",
        original="handle_grant(lock, `call->sent_ns`)",
        replacement="clock_now_ns()",
    ),
    "renewal_timed_from_reply": Mutant(
        invariant="SERVICE_AGREES",
        bug="a renewal's deadline counts from the reply instead of the request",
        source="core/renew.c",
        original="extend(client, lease, `call->sent_ns`,",
        replacement="clock_now_ns()",
    ),
    "failed_renewal_rejected": Mutant(
        invariant="NO_FALSE_LOSS",
        bug="a renewal without a reply counts as rejected",
        source="core/renew.c",
        original="entry->result : `OP_INDETERMINATE`",
        replacement="OP_REJECTED",
    ),
    "failed_renewal_confirmed": Mutant(
        invariant="SERVICE_AGREES",
        bug="a renewal without a reply counts as confirmed",
        source="core/renew.c",
        original="`handle_failure(batch, lease, call)`",
        replacement="extend(client, lease, clock_now_ns(), lease->backend.ttl_ms)",
    ),
    "indeterminate_acquire_ignored": Mutant(
        invariant="NO_ORPHANS",
        bug="an acquire without a reply is assumed to have had no effect",
        source="core/acquire.c",
        original="else if (`call->result == OP_INDETERMINATE`)",
        replacement="false",
    ),
    "no_margin": Mutant(
        invariant="SERVICE_AGREES",
        bug="the deadline has no safety margin",
        source="core/validity.c",
        original="remaining_ms) - `validity->margin_ns`",
        replacement="0",
    ),
    "renewal_after_deadline": Mutant(
        invariant="LOSS_IS_FINAL",
        bug="a renewal confirmed after the deadline extends the lock",
        source="core/lock.c",
        original="in_time = `clock_now_ns() < previous`",
        replacement="previous != INT64_MIN",
        also=[
            ("core/renew.c", "`lease_is_expired(lease, clock_now_ns())`", "false"),
            (
                "core/worker.c",
                "`lock_expire_overdue(client, LOSSES_PER_RUN)`",
                "pool_run(&client->pool), lock_expire_overdue(client, LOSSES_PER_RUN)",
            ),
        ],
    ),
    "renewal_recreates_grant": Mutant(
        invariant="ONE_HOLDER",
        bug="a renewal recreates an expired grant",
        source="backends/mem/store.c",
        original="int64_t remaining_ms = -1; struct store_entry *held = `find_by_grant(lock, "
        "grant)`",
        replacement="({ struct store_entry *entry = find_by_grant(lock, grant); if (ttl_ms && "
        "!entry && (entry = new_entry(grant->request, 0))) { entry->token = "
        "grant->token; list_append(&lock->holders, entry, link); } entry; })",
    ),
    "owner_reused": Mutant(
        invariant="SERVICE_AGREES",
        bug="all attempts of a client use the same owner ID",
        source="core/lock.c",
        original="`random_bytes(lock->request.owner, sizeof lock->request.owner)`",
        replacement="(void)memcpy(lock->request.owner, &client->scheduler.worker_fd, sizeof(int))",
    ),
    "no_cancel": Mutant(
        invariant="WOKEN",
        bug="an abandoned attempt is not cancelled",
        source="core/release.c",
        original="return `lock->attempt.needs_cleanup`;",
        replacement="lock->grant_state == GRANT_ACTIVE",
    ),
    "no_loss_event": Mutant(
        invariant="LOSS_REPORTED",
        bug="a lost lock produces no event",
        source="core/lock.c",
        original="`lock_emit(lock, PAWL_EVENT_LOST)`",
        replacement="(void)0",
    ),
    "no_deadline_timer": Mutant(
        invariant="LOSS_REPORTED",
        bug="the event descriptor misses an expiry while the worker hangs",
        source="core/event_queue.c",
        original="`poller_arm_timer(queue->timer_fd, at_ns)`",
        replacement="(void)0",
    ),
    "late_renewal_revives": Mutant(
        invariant="LOSS_IS_FINAL",
        bug="a renewal confirmed after the deadline revives a lost lock",
        source="core/renew.c",
        original="OP_INDETERMINATE; if (`lease->state != LEASE_ALIVE`",
        replacement="({ list_for_each (member, &lease->members, link)"
        " if (result == OP_OK && lock_of(member)->state == LOCK_LOST)"
        " lock_of(member)->valid_until_ns = clock_after_ms(call->sent_ns, entry->remaining_ms);"
        " lease->state != LEASE_ALIVE; })",
    ),
    "no_local_queue": Mutant(
        invariant="LOCAL_ORDER",
        bug="threads of one client bypass the local queue",
        source="core/local_queue.c",
        original="return `node->is_first` ||",
        replacement="true",
    ),
    "adoption_queued": Mutant(
        invariant="TICKETS",
        bug="an adoption waits behind the waiters of its own client",
        source="core/local_queue.c",
        original="|| `node->adopts` ||",
        replacement="false",
    ),
    "reservation_kept": Mutant(
        invariant="NO_ORPHANS",
        bug="a detach without a reply leaves its reservation",
        source="core/release.c",
        original="`lock->extra->detached->needs_cancel`",
        replacement="false",
    ),
    "no_local_wake": Mutant(
        invariant="CALLS_RETURN",
        bug="the next lock in the local queue is not woken",
        source="core/local_queue.c",
        original="`wake(next)`",
        replacement="(void)0",
    ),
    "notification_dropped": Mutant(
        invariant="WOKEN",
        bug="a notification does not wake its waiter",
        source="core/notifier.c",
        original="`notifier_notify(notifier, subscriber)`",
        replacement="(void)0",
    ),
    "no_listener_handoff": Mutant(
        invariant="WOKEN",
        bug="no thread takes over the notification channel when the listener leaves",
        source="core/notifier.c",
        original="`notifier->listener = NULL`",
        replacement="({ static struct caller absent = {.awake = 1};"
        " notifier->listener = &absent; })",
    ),
    "one_call_per_connection": Mutant(
        invariant="PIPELINED",
        bug="a connection carries one acquire at a time",
        source="core/route.c",
        original=">= `acquire_window(conn->service)`",
        replacement="1",
    ),
    "pipeline_tail_assumed_unsent": Mutant(
        invariant="NO_ORPHANS",
        bug="when a pipeline fails, only its last call counts as sent",
        source="core/conn.c",
        original="`supply_error(conn, &call->error)`",
        replacement="({ supply_error(conn, &call->error); if (conn->n_calls > 0) call->result ="
        " OP_FAILED; })",
    ),
    "pipeline_not_repeated": Mutant(
        invariant="CONTRACT",
        bug="the acquires of a broken pipeline fail before their timeout",
        source="core/attempt.c",
        original="== FAILURE_STALE_CONN) return `true`",
        replacement="false",
    ),
    "repeated_release_reports_loss": Mutant(
        invariant="NO_FALSE_LOSS",
        bug="a release that is repeated after a broken pipeline reports a loss",
        source="core/release.c",
        original="found || `lock->maybe_released`",
        replacement="false",
    ),
    "abandoned_grant_kept": Mutant(
        invariant="NO_ORPHANS",
        bug="a grant that arrives after its caller gave up is not released",
        source="core/acquire.c",
        original="`record_effects(lock, call)`",
        replacement="lock->state == LOCK_PENDING || call->result != OP_OK || lock->pin.conn ? "
        "record_effects(lock, call) : (void)0",
    ),
    "deadline_waits_for_reply": Mutant(
        invariant="DEADLINES",
        bug="an acquire cannot time out while its request is in flight",
        source="core/acquire.c",
        original="`now >= next_ns`",
        replacement="lock->io.state == REQUEST_IN_FLIGHT ? (next_ns = INT64_MAX, false) : now >= "
        "next_ns",
    ),
    "slow_renewal_discarded": Mutant(
        invariant="LOCK_SURVIVES",
        bug="the reply to an overdue renewal is ignored",
        source="core/renew.c",
        original="`apply_result(batch, &batch->entries[i], call)`",
        replacement="batch->superseded ? (void)0 : apply_result(batch, &batch->entries[i], call)",
    ),
    "dead_connection_reused": Mutant(
        invariant="LOCK_SURVIVES",
        bug="an overdue renewal is repeated on the same connection",
        source="core/pool.c",
        original="since_ns) conn->overdue = `true`",
        replacement="false",
    ),
    "draining_connection_used": Mutant(
        invariant="CONTRACT",
        bug="new calls use a connection that is draining",
        source="core/conn.c",
        original="if (`status == CONN_DRAINING`)",
        replacement="false",
    ),
    "session_end_ignored": Mutant(
        invariant="SERVICE_AGREES",
        bug="a lock outlives the connection that held it",
        source="core/lock.c",
        original="if (`conn_pin_is_broken(&lock->pin)`)",
        replacement="false",
    ),
    "max_hold_keeps_lock": Mutant(
        invariant="WOKEN",
        bug="a lock is not freed after its maximum hold time",
        source="core/lock.c",
        original=">= local_deadline(lock)) `lock_start_cleanup(lock)`",
        replacement="(void)0",
    ),
    "shutdown_ends_fixed_lease": Mutant(
        invariant="CONTRACT",
        bug="a shutdown releases a fixed lease",
        source="core/shutdown.c",
        original="`fixed_abandon(lock)`",
        replacement="(void)0",
    ),
    "set_not_sorted": Mutant(
        invariant="WOKEN",
        bug="a set acquires its names in the caller's order",
        source="core/set.c",
        original="`strcmp(a->name->text, b->name->text)`",
        replacement="a->name < b->name ? -1 : 1",
    ),
    "set_survives_loss": Mutant(
        invariant="SERVICE_AGREES",
        bug="a set stays held after it has lost a name",
        source="core/group_lifecycle.c",
        original="`mark_lost(lock, lost)`",
        replacement="(void)0",
    ),
    "turnstile_kept": Mutant(
        invariant="WOKEN",
        bug="the holder of a slot keeps the turnstile",
        source="core/slots.c",
        original="part->name); `group_drop_part(&search->turnstile)`",
        replacement="(void)0",
    ),
}


def mutations():
    for index, mutant in enumerate(MUTANTS.values()):
        for mutation in [(mutant.source, mutant.original, mutant.replacement), *mutant.also]:
            yield index, *mutation


def find_expression(path, text, original):
    before, expression, after = (
        r"\s*".join(map(re.escape, re.findall(r"\w+|\S", part))) for part in original.split("`")
    )
    matches = list(re.finditer(rf"{before}\s*({expression})\s*{after}", text))
    if len(matches) != 1:
        sys.exit(f"broken.py: expected 1 match in {path}, found {len(matches)}: {original}")
    return matches[0].span(1)


def print_mutated(path):
    with open(path) as file:
        text = file.read()

    edits = [
        (find_expression(path, text, original), index, replacement)
        for index, source, original, replacement in mutations()
        if path.endswith("/" + source)
    ]
    for (start, end), index, replacement in sorted(edits, reverse=True):
        choice = f"(active_mutant == {index} ? __extension__({replacement}) : ({text[start:end]}))"
        text = text[:start] + choice + text[end:]
    print("extern int active_mutant;\n#line 1\n" + text)


def print_table():
    print('#include "tests/c/sim/broken.h"\nconst struct mutant mutants[] = {')
    for name, mutant in MUTANTS.items():
        print(f'    {{"{name}", "{mutant.bug}", INVARIANT_{mutant.invariant}}},')
    print("    {0},\n};")


if sys.argv[1] == "--sources":
    print(*sorted({source for _, source, _, _ in mutations()}))
elif sys.argv[1] == "--table":
    print_table()
else:
    print_mutated(sys.argv[1])
