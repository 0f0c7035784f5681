"""The recipe for job queues in docs/recipes.md, as a Celery application. See test_recipe.py."""

import os

import redis
from celery import Celery
from support import REDIS, ROOT, wait_until

import pawl

app = Celery("recipe_app", broker=REDIS)
locks = pawl.Client(REDIS)
data = redis.Redis.from_url(REDIS)


def change(account):
    data.hincrby(account, "source")
    request_sync(account)  # noqa: F821 (the recipe defines it)


def is_out_of_date(account):
    source, copy = data.hmget(account, "source", "copy")
    return source != copy


def update(account, token):
    """Copies the source. If asked to pause, it reports its process and awaits an order."""
    source = data.hget(account, "source")
    if data.hdel(account, "pause"):
        data.hset(account, "paused", os.getpid())
        wait_until(lambda: data.hexists(account, "order"))
        assert data.hget(account, "order") == b"finish"
    data.hset(account, "copy", source)


_section = (ROOT / "docs/recipes.md").read_text("utf-8").split("### No duplicate job")[1]
exec(_section.split("```python")[1].split("```")[0])
