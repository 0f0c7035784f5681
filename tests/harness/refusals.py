"""Repeats refused calls. A client remembers its checks and prepares its statements, so a later call
can take another path than the first."""

import pytest

REPETITIONS = 3


def assert_keeps_failing(error, pattern, function, *arguments, **options):
    """Assert that each of several calls raises this error, and return the last message."""
    for _ in range(REPETITIONS):
        with pytest.raises(error, match=pattern) as raised:
            function(*arguments, **options)
    return str(raised.value)
