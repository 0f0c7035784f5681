"""smoke.py URL...: takes a lock twice on each service.

./check release runs it in a minimal root.
"""

import asyncio
import sys

import pawl


async def main(url):
    with pawl.Client(url) as locks, locks.lock("smoke", timeout=60) as first:
        pass
    async with pawl.AsyncClient(url) as locks, locks.lock("smoke", timeout=60) as second:
        assert first.token < second.token, url


for url in sys.argv[1:]:
    asyncio.run(main(url))
