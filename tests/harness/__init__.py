"""Real servers, network faults and processes for the tests. See docs/internals/testing.md.

Every server, proxy, client and child process is stopped when the test or fixture that created it
ends, in the reverse order of creation. All durations are in seconds.
"""
