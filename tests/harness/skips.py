"""What the reason of a skip means. The rules are the same in every language."""

import os
import re

# The case has no meaning for this backend, server or build. It is not counted.
DOES_NOT_APPLY = "does not apply"

# .ci/run repeats these tests as root.
NEEDS_ROOT = "needs root"

_EXPECTED_IN_CI = re.compile(
    r"--full|--latest|PAWL_TEST_FULL"  # The case belongs to another tier.
    r"|micromamba"  # It needs an optional download.
    r"|sanitizer"  # Another stage runs it without one.
    r"|too slow"  # A stall has prevented the situation that it tests.
)

# The case needs something that Windows lacks, or that pawl refuses there.
_EXPECTED_ON_WINDOWS = re.compile(r"needs POSIX")


def is_refused(reason):
    """Return whether a skip counts as a failure."""
    if not reason:
        return True
    if os.environ.get("CI") != "true" or (NEEDS_ROOT in reason and os.geteuid() != 0):
        return False
    if "WINEPREFIX" in os.environ and _EXPECTED_ON_WINDOWS.search(reason):
        return False
    return not _EXPECTED_IN_CI.search(reason)
