"""The faults of a run, which are drawn in advance from its seed."""

import math
from dataclasses import dataclass, field

CLIENTS = 6
MIN_LOCKS = 3
QUIET = 5  # A kill resolves a deadlock, so the last seconds have the full load but no faults.

CLIENT_FAULTS = "pause", "kill"
NETWORK_FAULTS = "silence", "cut", "delay"
SERVER_FAULTS = "stop", "restart", "forget"
CLUSTER_FAULTS = "migrate", "switch", "crash", "hang", "isolate"


@dataclass
class Fault:
    """`kind` names the method that injects it.

    `index` selects a client, a server, or in a cluster the primary of a lock. For a network fault,
    the number of servers selects all of them.
    """

    at: float
    kind: str
    index: int
    duration: float

    began: float = None
    ended: float = math.inf
    caused_failover: bool = False  # a replica was promoted before the next cluster fault
    hash_slots: list = field(default_factory=list)  # ranges of the cluster primaries that it hit

    def __str__(self):
        return f"{self.at:9.3f} s  {self.kind:8} {self.index}  {1000 * self.duration:.0f} ms"


class SplitMix64:
    """Unlike the module `random`, it gives the same schedule with every version of Python."""

    def __init__(self, seed):
        self.state = seed

    def between(self, low, high):
        z = self.state = (self.state + 0x9E3779B97F4A7C15) % 2**64
        z = (z ^ z >> 30) * 0xBF58476D1CE4E5B9 % 2**64
        z = (z ^ z >> 27) * 0x94D049BB133111EB % 2**64
        return low + (z ^ z >> 31) % (high - low + 1)


def draw(deployment, seed, seconds):
    """Yield the faults for a class of deployments.py, in the order of their times."""
    between = SplitMix64(seed).between
    kinds = CLIENT_FAULTS + NETWORK_FAULTS + SERVER_FAULTS
    kinds += CLUSTER_FAULTS if "crash" in deployment.faults else ()
    choices = {"stop": deployment.size}
    choices |= dict.fromkeys(["restart", "forget"], deployment.restartable or deployment.size)
    choices |= dict.fromkeys(CLIENT_FAULTS, CLIENTS) | dict.fromkeys(CLUSTER_FAULTS, MIN_LOCKS)
    choices |= dict.fromkeys(NETWORK_FAULTS, deployment.size + 1)

    ttl_ms, end_ms = round(1000 * deployment.ttl), round(1000 * (seconds - QUIET))
    at_ms, next_restart_ms = 500, 0

    # Faults last longer with a longer TTL. They must then be rarer, or the service is never up.
    while (at_ms := at_ms + between(100, max(1800, ttl_ms * 9 // 10))) < end_ms:
        kind = None
        while kind not in deployment.faults or kind == "restart" and at_ms < next_restart_ms:
            kind = kinds[between(0, len(kinds) - 1)]
        if kind == "restart":
            next_restart_ms = at_ms + 1000 * deployment.restart_gap

        longest_ms = 400 if kind in ("delay", "migrate", "switch") else 2 * ttl_ms
        duration_ms = min(between(20, longest_ms), end_ms - at_ms)
        yield Fault(at_ms / 1000, kind, between(0, choices[kind] - 1), duration_ms / 1000)
