'''Runs a failure scenario in three variants, and checks their verdicts.

    plain    a naive lock, and a resource that accepts every write
    pawl     pawl, whose holder checks the lock before each write to that resource
    fenced   pawl, whose holder never checks the lock, and a resource with a fence

A scenario is a function that starts servers, creates clients with `stage.client`, and injects a
fault. The four paragraphs of its docstring become part of the report. docs/failures.md has all but
the third:

    @scenario(naive.SetNx, breaks=["plain"])
    def test_partition(stage):
        """The title.

        What happens.

        A common but false assumption.

        Why it is false, and what pawl does.
        """

A verdict must not depend on the speed of the machine. So only a client whose lease must expire has
a short TTL, and a wait that pawl must win is longer than the same wait of the naive lock.
'''

import dataclasses
import functools
import inspect
import pickle
import typing
from time import monotonic as now
from unittest import SkipTest

import pytest
from harness import process
from harness.libpawl import Client
from harness.timing import LONG_TTL, SLACK, let_pass

from .actor import Actor, Resource, Worker
from .trace import Trace

VARIANTS = "plain", "pawl", "fenced"


@dataclasses.dataclass
class Scenario:
    function: typing.Callable
    recipe: type
    breaks: list  # the variants that must break; the others must hold
    naive_is_fenced: bool  # the resource checks the naive lock's own tokens

    def __post_init__(self):
        self.name = self.function.__name__.removeprefix("test_").replace("_", "-")
        self.naive_lock = self.recipe.__doc__
        paragraphs = inspect.getdoc(self.function).split("\n\n")
        title, self.summary, myth, fact = (" ".join(paragraph.split()) for paragraph in paragraphs)
        self.title = title.removesuffix(".")
        self.assumption = myth.removeprefix("Myth: ")
        self.explanation = fact.removeprefix("Fact: ")

    def play(self, trace):
        """Run one variant, and complete its trace even if the scenario raises an exception."""
        with process.scope():
            stage = Stage(self, trace)
            try:
                self.function(stage)
            except (SkipTest, pytest.skip.Exception, Exception) as error:
                stage.finish()
                trace.expected = isinstance(error, (SkipTest, pytest.skip.Exception))
                trace.verdict = "skipped" if trace.expected else "failed"
                trace.problems = [str(error).partition("\n")[0] or type(error).__name__]
                raise
            stage.finish()
        trace.expected = (trace.verdict == "broke") == (trace.variant in self.breaks)
        return trace


def scenario(recipe, breaks, naive_is_fenced=False):
    """Turn a function into a test of each variant. plugin.py collects the traces."""

    def decorate(function):
        definition = Scenario(function, recipe, breaks, naive_is_fenced)

        @pytest.mark.scenario(definition.name)
        @pytest.mark.parametrize("variant", VARIANTS)
        def test(variant, request):
            trace = Trace(definition.name, variant)
            try:
                definition.play(trace)
            finally:
                print(trace.transcript())
                request.node.user_properties.append(("trace", pickle.dumps(trace)))

            assert trace.expected, "; ".join(trace.problems) or "nothing broke"
            if variant == "fenced" and "pawl" in breaks:
                assert trace.stale_refused, "the fence had no stale write to refuse"

        test.scenario = definition
        return test

    return decorate


class Stage:
    def __init__(self, scenario, trace):
        self.trace, self.has_pawl = trace, trace.variant != "plain"
        self.log, self.fault, self.end = trace.log, trace.fault, trace.end
        self.violation = trace.violation
        self._recipe, self._actors = scenario.recipe, []

        fenced = trace.variant == "fenced" if self.has_pawl else scenario.naive_is_fenced
        self.resource = Resource(fenced)

    def client(self, name, url, ttl=LONG_TTL, recipe=None):
        """Start a client, which connects when it first requests the lock."""
        kind = Client if self.has_pawl else recipe or self._recipe
        worker = Worker(functools.partial(kind, url, ttl), self.resource)
        self._actors.append(Actor(self.trace, name, worker, self.trace.variant == "pawl"))
        return self._actors[-1]

    def limit(self, duration):
        """Return the limit for a wait that the naive lock exceeds, and pawl must not."""
        return duration + SLACK * self.has_pawl

    def linger(self):
        """Separate two events, so that the timeline shows their order."""
        let_pass(0.3)

    def take_over(self, new, old, wait=None):
        """Let a new holder acquire the lock and write, and then let the old holder write.

        With `wait`, the new holder may fail to acquire the lock.
        """
        if wait is None:
            new.acquire()
        if wait is None or new.acquires(wait):
            new.write()
        self.linger()
        old.write()

    def finish(self):
        ended = now()
        for actor in self._actors:
            actor.end_hold(ended)
        self.trace.judge(ended)
