#!/usr/bin/python3
"""broken.py ID SOURCE OUT: writes a copy of SOURCE in which one rule is broken (see CORES), for tests/sim.
broken.py --list: "id;source;law;rule" of each.

A pattern matches regardless of whitespace. The build fails unless it matches exactly once."""
import re
import sys

CORES = {
    # id: (source, the law that must be seen to break, what is broken, words, other words)
    "sent_take": ("core/lock.c", "held is held", "rule 3: the deadline of a grant counts from its reply",
                  "validity_confirm(&l->lease->validity, l->last_sent_ns, l->grant.remaining_ms)",
                  "validity_confirm(&l->lease->validity, client_now(l->client), l->grant.remaining_ms)"),
    "sent_renew": ("core/lease.c", "held is held", "rule 3: the deadline of a renewal counts from its reply",
                   "b.result[i], b.sent_ns,", "b.result[i], client_now(c),"),
    "unknown_no": ("core/lease.c", "true loss", "rule 2: a renewal without an answer is a no",
                   "    if (result != OP_OK)\n        for (int i = 0; i < b->n; i++) b->result[i] = OP_INDETERMINATE;",
                   "    if (result != OP_OK)\n        for (int i = 0; i < b->n; i++) b->result[i] = OP_REJECTED;"),
    "unknown_yes": ("core/lease.c", "held is held", "rule 2: a renewal without an answer is a yes",
                    "    if (result != OP_OK)\n        for (int i = 0; i < b->n; i++) b->result[i] = OP_INDETERMINATE;",
                    "    if (result != OP_OK)\n        for (int i = 0; i < b->n; i++)\n"
                    "            b->result[i] = OP_OK, b->remaining_ms[i] = b->backend_leases[i]->ttl_ms;"),
    "unknown_take": ("core/lock.c", "nothing left", "rule 2: a take without an answer is a no",
                     "if (result == OP_INDETERMINATE && code == PAWL_OK) {", "if (0) {"),
    "margin": ("core/validity.c", "held is held", "rule 4: no margin",
               "clock_after_ms(sent_ns, remaining_ms) - validity->margin_ns", "clock_after_ms(sent_ns, remaining_ms)"),
    "past_deadline": ("core/validity.c", "lost for good", "rule 4: renewals go on past the deadline",
                      "if (end == INT64_MIN || now_ns >= end) return VALIDITY_EXPIRED;",
                      "if (end == INT64_MIN) return VALIDITY_EXPIRED;"),
    "renew_creates": ("backends/mem/store.c", "one holder", "rule 5: a renewal creates what is gone",
                      "    int64_t left = -1;\n",
                      "    int64_t left = -1;\n    struct entry *made = NULL;\n"
                      "    if (ttl_ms && !by_grant(named, ours) && (made = new_entry(ours->request, 0))) {\n"
                      "        made->token = ours->token;\n        list_append(&named->holders, made, link);\n    }\n"),
    "owner_reused": ("core/lock.c", "held is held", "rule 6: each attempt of a client has the same owner value",
                     "random_bytes(l->request.owner, sizeof l->request.owner);\n    *ret = l;",
                     "memcpy(l->request.owner, &l->client, sizeof l->client);\n    *ret = l;"),
    "no_undo": ("core/lock.c", "woken when free", "rule 6: nothing is undone",
                "if (!l->granted && !l->needs_cleanup) return true;", "if (!l->granted) return true;"),
    "loss_untold": ("core/event_queue.c", "loss is told", "rule 7: a loss makes no event",
                    "l->loss_waits = true;\n    enqueue_locked(l);", ""),
    "joined": ("core/lock.c", "loss is told", "rule 7: a lock that joins a lease does not bring its deadline",
               "    event_add_deadline_locked(c, lock_valid_until(l));\n", ""),
    "late_yes": ("core/lease.c", "lost for good", "rule 7: a renewal that comes behind the deadline makes a lost lock held again",
                 "return validity_next_action(validity, client_now(c)) == VALIDITY_EXPIRED;", "return !c && !validity;"),
    "no_local_queue": ("core/local_queue.c", "local order", "rule 8: all threads of a client go to the service",
                       "return n->active == 0 || (l->request.shared && !n->exclusive);", "return n && l;"),
    "local_wake": ("core/local_queue.c", "calls end", "rule 8: the next of the local queue is not woken",
                   "lock_wake_locked(next);", "(void)next;"),
    "lost_wake": ("core/notifier.c", "woken when free", "rule 9: what the hub says is not passed on",
                  "else lock_wake_locked(l);", "else (void)l;"),
    "nobody_listens": ("core/notifier.c", "woken when free", "notifier.c: whoever listened goes on, and nobody listens in its place",
                       "if (c->listener) eventfd_write(c->listener->wake_fd, 1);", ";"),
}

if sys.argv[1] == "--list":
    for name, (source, law, rule, _, _) in CORES.items():
        print(f"{name};{source};{law};{rule}")
    sys.exit(0)

name, source, output = sys.argv[1:]
*_, original, replacement = CORES[name]
pattern = r"\s*".join(map(re.escape, re.findall(r"\w+|\S", original)))
with open(source) as file:
    mutant, matches = re.subn(pattern, lambda _: replacement.strip(), file.read())
if matches != 1:
    sys.exit(f"broken.py: {name}: expected 1 match in {source}, found {matches}: {original}")
with open(output, "w") as file:
    file.write(mutant)
