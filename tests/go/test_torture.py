"""Go's clients compete with native ones under faults, on every deployment."""

import os

import pytest
from scenarios.test_torture import SECONDS, VARIANTS, violations
from scenarios.torture import deployments
from scenarios.torture.deployments import DEPLOYMENTS
from scenarios.torture.workload import Options, torture

# The other workloads differ only in the core, so one deployment serves for each.
RUNS = [(name, "locks") for name in DEPLOYMENTS] + [
    ("redis", "latency and many callers"),
    ("file", "slots"),
    ("postgresql", "readers"),
    ("etcd", "sets"),
    ("mysql", "tickets"),
]


@pytest.mark.parametrize("name, variant", RUNS)
def test_no_violation(name, variant):
    program = os.environ["PAWL_GO_REMOTE"]
    result = torture(Options(name, seconds=SECONDS, go=program, **VARIANTS[variant]))
    assert not violations(result)
    assert result["accepted"] > 0 and result["go_grants"] > 0
    if issubclass(DEPLOYMENTS[name], deployments.Replicated):
        assert result["failovers"] > 0
