#!/usr/bin/env python3
"""Usage: trace.py TRAIL MODEL "-D flags"

Prints a counterexample from run.sh with one event per line. A, B and C are attempts, i1 to i5 are
instances, R0 and R1 are recovering clients, and OP is the operator. Each line ends with the
counter (C) and the lock owner (L) on every instance.
"""

import re
import subprocess
import sys

if len(sys.argv) != 4:
    sys.exit(__doc__)
trail, model, flags = sys.argv[1:4]
replay = subprocess.run(
    ["spin"] + flags.split() + ["-t", "-p", "-k", trail, model], capture_output=True, text=True
).stdout
steps = {}
for line in replay.splitlines():
    match = re.match("\\s*(\\d+):\\s+proc.*state \\d+\\)\\s+\\[(.*)\\]\\s*$", line)
    if match:
        steps.setdefault(int(match.group(1)), []).append(match.group(2))
size_flag = re.search("-DN=(\\d)", flags)
instance_count = int(size_flag.group(1)) if size_flag else 3
counters = [0] * instance_count
owners = ["-"] * instance_count
replies = {}
tokens = {}
hint = {}
floors = {}
highest_token = 0
snapshot = 0


def attempt_name(attempt):
    return "ABC"[int(attempt)]


def instance_name(instance):
    return "i" + str(int(instance) + 1)


def describe_event(statements):
    """Applies one atomic step of the model to the tracked state and describes it."""
    global highest_token, snapshot

    def find(pattern):
        return re.search(pattern, "\n".join(statements), re.M)

    if find("^op_epoch = "):
        floors["OP"] = highest_token
        return "OP guarantees that no lock is held and reads the instances"
    if match := find("^op_marked = \\(op_marked\\|\\(1<<(\\d)"):
        return f"OP marks {instance_name(match[1])}"
    if find("^op_phase = 2$"):
        return "OP has found the emptied instances"
    if match := find("^op_bumped = \\(op_bumped\\|\\(1<<(\\d)"):
        floors["OP"] = max(floors["OP"], counters[int(match[1])])
        return f"OP bumps {instance_name(match[1])}: C={counters[int(match[1])]}"
    if find("^op_phase = 3$"):
        return "OP has bumped enough instances"
    if match := find("^counter\\[(\\d)\\] = op_floor$"):
        counters[int(match[1])] = floors["OP"]
        return f"OP restores {instance_name(match[1])} without a voting delay"
    if match := find("^counter\\[(\\d)\\] = .*op_floor"):
        instance = int(match[1])
        counters[instance] = max(counters[instance], floors["OP"])
        return (
            f"{instance_name(instance)}: the operator ends the voting delay, C={counters[instance]}"
        )
    if find("^saved_counter = "):
        snapshot = counters[0]
        return f"i1: saves a snapshot, C={snapshot}"
    if find("^counter\\[0\\] = saved_counter$"):
        counters[0] = snapshot
        owners[0] = "?"
        return f"i1: ROLLS BACK TO THE SNAPSHOT, C={snapshot}"
    if find("^changed_ids\\[0\\] = .*255"):
        return "i1: discards its second replication ID after an hour"
    if (match := find("^changed_ids\\[(\\d)\\] = 0$")) and (not find("rec_floor|losses|^owner\\[")):
        return f"{instance_name(match[1])}: is trusted"
    if match := find("^changed_ids\\[(\\d)\\] = \\(1\\|2\\)$"):
        return f"{instance_name(match[1])}: restarts with its data"
    if match := find("^phase\\[(\\d)\\] = 1$"):
        attempt = match[1]
        hint_match = find("^hint\\[\\d\\] = (\\d)$")
        epoch_match = find("^attempt_epoch\\[\\d\\] = (\\d)$")
        hint[attempt] = int(hint_match[1]) if hint_match else 0
        return (
            f"{attempt_name(attempt)} starts"
            + (f" hint={hint[attempt]}" if hint[attempt] else "")
            + (
                f" epoch={epoch_match[1]}"
                if epoch_match and ("MODE=2" in flags or "MODE=5" in flags or "MODE=6" in flags)
                else ""
            )
        )
    if (match := find("^owner\\[(\\d)\\] = \\((\\d)\\+1\\)$")) and (
        not find("^renew_votes\\[|renew_phase\\[")
    ):
        instance, attempt = (int(match[1]), match[2])
        if "BADHINT" in flags:
            if hint[attempt] > counters[instance]:
                counters[instance] = hint[attempt]
            elif counters[instance] == 0 or hint[attempt] == 0:
                counters[instance] += 1
        else:
            counters[instance] = max(hint.get(attempt, 0), counters[instance] + 1)
        owners[instance] = attempt_name(attempt)
        replied = find("^reply\\[")
        if replied:
            replies[attempt, instance] = counters[instance]
        return (
            f"{instance_name(instance)}: lock({attempt_name(attempt)}) granted {counters[instance]}"
            + ("" if replied else " (reply lost or late)")
        )
    if (match := find("^token\\[(\\d)\\] = .*")) and find("^phase\\[\\d\\] = 2$"):
        attempt = match[1]
        chosen = int(find("\\(+(\\d+)>>0\\)")[1])
        proposals = {
            instance_name(instance): replies.get((attempt, instance), 0)
            for instance in range(instance_count)
            if chosen >> instance & 1
        }
        tokens[attempt] = max(proposals.values())
        for instance in range(instance_count):
            replies.pop((attempt, instance), None)
        return f"{attempt_name(attempt)} uses replies {proposals}: token={tokens[attempt]}"
    if (match := find("^assert")) and (match := find("issued>>token\\[(\\d)\\]")):
        highest_token = max(highest_token, tokens[match[1]])
        return f"{attempt_name(match[1])} SUCCEEDS with token {tokens[match[1]]}"
    if match := find("^phase\\[(\\d)\\] = 4$"):
        return f"{attempt_name(match[1])} gives up (deadline)"
    if match := find("^renew_phase\\[(\\d)\\] = 1$"):
        return f"{attempt_name(match[1])} starts a renewal of token {tokens[match[1]]}"
    if (match := find("^renew_phase\\[(\\d)\\] = 2$")) or (
        match := find("assert\\(\\(token\\[(\\d)\\]>=highest_at_renew")
    ):
        return f"{attempt_name(match[1])} RENEWAL SUCCEEDS"
    if match := find("^counter\\[(\\d)\\] = .*token\\[(\\d)\\]"):
        instance, attempt = (int(match[1]), match[2])
        recreated = find("^owner\\[")
        counters[instance] = max(counters[instance], tokens[attempt])
        renewal = find("renew_phase\\[")
        if recreated:
            owners[instance] = attempt_name(attempt)
        return (
            f"{instance_name(instance)}: {('renew' if renewal else 'commit')}"
            f"({attempt_name(attempt)},{tokens[attempt]}) ok, C={counters[instance]}"
            + (" (lock re-created)" if recreated else "")
        )
    if match := find("^renew_votes\\[(\\d)\\] = \\(1<<7\\)"):
        return f"{attempt_name(match[1])} starts a renewal"
    if find("^lease_round\\[(\\d)\\] = 1$"):
        return f"{attempt_name(find('^lease_round.(.)')[1])} RENEWAL SUCCEEDS"
    if (match := find("^epoch\\[(\\d)\\] = (?:rec_epoch\\[(\\d)|op_epoch)")) and (
        not find("rec_floor")
    ):
        return (
            f"{instance_name(match[1])} moves to the epoch of "
            f"{('R' + match[2] if match[2] else 'OP')}"
        )
    if (match := find("^losses = ")) or find("^lostset = "):
        instance = int(find("^owner\\[(\\d)\\] = 0")[1])
        counters[instance] = 0
        owners[instance] = "-"
        return f"{instance_name(instance)}: STATE LOST"
    if match := find("^owner\\[(\\d)\\] = 0$"):
        instance = int(match[1])
        previous_owner = owners[instance]
        owners[instance] = "-"
        return f"{instance_name(instance)}: lock of {previous_owner} expires / released"
    if match := find("^rec_target\\[(\\d)\\] = (\\d)"):
        return f"R{match[1]} reads incarnation of {instance_name(match[2])}"
    if match := find("^rec_bumped\\[(\\d)\\] = \\(rec_bumped.*<<(\\d)"):
        floors[match[1]] = max(floors.get(match[1], 0), counters[int(match[2])])
        return f"R{match[1]} reads/bumps {instance_name(match[2])}: C={counters[int(match[2])]}"
    if match := find("^rec_phase\\[(\\d)\\] = (\\d)"):
        return f"R{match[1]} has its majority"
    if (match := find("^epoch\\[(\\d)\\] = rec_epoch\\[(\\d)")) and find("rec_floor"):
        counters[int(match[1])] = floors.get(match[2], 0)
        return f"R{match[2]} restores {instance_name(match[1])}" + " (" + statements[1][:40] + ")"
    return "EV " + " ; ".join(statements)[:150]


for n in sorted(steps):
    print(f"{n:3}  {describe_event(steps[n])}   | C={counters} L={''.join(owners)}")
