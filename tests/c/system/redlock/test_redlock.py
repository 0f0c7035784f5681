"""Runs the C tests of Redlock's internals, and provides their instances and faults."""

import collections
import contextlib
import os
import random
import time

import pytest
from faults.redlock.common import Client, Instances, metadata
from harness import process
from harness.process import BUILD
from harness.programs import run_program, run_tap
from harness.proxy import Proxy
from harness.servers import Redlock
from harness.timing import FULL, let_pass

HERE = BUILD / "tests/c/system/redlock"
MODULE = BUILD / "src/backends/redlock/pawl-redlock.so"
pytestmark = pytest.mark.system


class PipelineFixture:
    """The methods that pipeline.c calls. `i` is the index of an instance."""

    def __init__(self):
        self._resources = contextlib.ExitStack()
        process.defer(self._resources.close)

    def start(self):
        self._resources.close()
        self._resources.enter_context(process.scope())
        self.redlock = Instances()
        self.nodes, self.proxies = self.redlock.nodes, self.redlock.proxies
        return self.redlock.url

    def send(self, i, *command):
        return self.nodes[i](*command)

    def pause(self, i):
        self.nodes[i].pause()

    def kill(self, i):
        self.nodes[i].kill()

    def calls(self):
        return self.redlock.calls()

    def count_locks(self, i):
        return self.send(i, "EVAL", "return #redis.call('KEYS', 'pawl:0*')", 0)

    def freeze(self, i, on):
        self.proxies[i].frozen = on

    def drop_replies(self, i, on):
        self.proxies[i].replies.drop = on

    def delay_replies(self, i, ms):
        self.proxies[i].replies.delay = ms / 1000

    def cut(self, i):
        self.proxies[i].cut()

    def connections(self, i):
        return self.proxies[i].connections

    def recover_by_another_client(self, i):
        self.redlock.recover(i, Client(self.redlock.direct_url, 60))

    def hold_by_another_client(self):
        self.redlock.hold(Client(self.redlock.direct_url, 60), "other")


@pytest.mark.slow
def test_pipeline(request):
    run_tap(request.node, HERE / "redlock_pipeline", remote=PipelineFixture())


class Adversary:
    """Delays and duplicates requests, breaks connections, and pauses, restarts and empties
    instances. Unless it checks leases, it also deletes the lock."""

    def __init__(self, check, grants, loses_data=True):
        self.check, self.grants, self.loses_data = check, grants, loses_data
        self.ttl = 0.4 if check == "leases" else 0.15
        self.redlock, self.proxies, self.faults = Redlock(query=""), [], collections.Counter()
        self.deadline = time.monotonic() + 900 + grants * self.ttl / 4

    def finds_violation(self, module):
        _, status = run_program(
            HERE / "redlock_adversary", module, round(1000 * self.ttl), self.check, remote=self
        )
        print(self.faults)
        assert status in (0, 3)
        return status == 3

    def new_url(self):
        proxies = [Proxy(port) for port in self.redlock.ports]
        self.proxies += proxies
        return self.redlock.url_at([proxy.ports[0] for proxy in proxies])

    def step(self, grants, violations):
        """Inject some faults. Return 0 when the run should end."""
        assert time.monotonic() < self.deadline, f"only {grants} grants"
        for _ in range(10):
            self.inject(random.choice(self.redlock.nodes), random.choice(self.proxies))
            let_pass(random.uniform(0, 0.0016))

        injected = all(self.faults[kind] > 1 for kind in ["replay", "cut", "pause", "wipe"])
        return int(not violations and not (grants >= self.grants and injected))

    def inject(self, node, proxy):
        weights = {
            "delete": 500,
            "delay": 300,
            "replay": 160,
            "cut": 10,
            "pause": 6,
            "wipe": 4 * self.loses_data,
        }
        if self.check == "leases":
            weights |= {"delete": 0, "delay": 800, "wipe": 24}
        [kind] = random.choices(list(weights), weights.values())
        self.faults[kind] += getattr(self, kind)(node, proxy) is not False

    def delete(self, node, _):
        node("DEL", "pawl:a")

    def delay(self, _, proxy):
        direction = random.choice([proxy.requests, proxy.replies])
        direction.delay = random.choice([0, 0, random.uniform(0.001, 0.004)])

    def replay(self, _, proxy):
        with contextlib.suppress(OSError):
            return bool(proxy.last_request and proxy.replay(within=2))
        return False

    def cut(self, _, proxy):
        proxy.cut()

    def pause(self, node, _):
        node.pause()
        let_pass(random.uniform(0.001, 0.015))
        node.resume()

    def wipe(self, node, _):
        if not all(map(metadata, self.redlock.nodes)):
            return False  # A recovery needs an intact quorum.
        if random.random() < 0.25:
            node.restart()
        else:
            node("FLUSHALL")
        if self.check == "leases":  # Sometimes wait until the voting delay has passed.
            let_pass(3 * self.ttl if random.random() < 1 / 3 else random.uniform(0, 0.1))


# Guarantees: redlock-5
@pytest.mark.slow
def test_tokens_increase_despite_random_faults():
    grants = 100000 if os.environ.get("PAWL_TEST_SOAK") else 25000 if FULL else 1000
    assert not Adversary("tokens", grants).finds_violation(MODULE)


# Guarantees: redlock-3
@pytest.mark.slow
def test_leases_never_overlap_despite_random_faults():
    assert not Adversary("leases", 2000 if FULL else 150).finds_violation(MODULE)


@pytest.mark.slow
@pytest.mark.parametrize(
    "mutant, check",
    [("no_commit", "tokens"), pytest.param("no_voting_delay", "leases", marks=pytest.mark.full)],
)
def test_adversary_catches_a_mutant(mutant, check):
    adversary = Adversary(check, 100000, loses_data=check == "leases")
    adversary.deadline = time.monotonic() + 900
    assert adversary.finds_violation(HERE / f"{mutant}-redlock.so")
