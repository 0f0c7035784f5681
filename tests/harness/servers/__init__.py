"""A real service for each backend."""

import functools

from .etcd import Etcd, etcd_cluster, etcd_url
from .kubernetes import Kubernetes
from .mysql import MySQL
from .postgresql import PgBouncer, PostgreSQL, PostgreSQLLeases
from .redis import Redis, RedisCluster, Redlock, Sentinel

# The services of the fixture `service`. They keep their data across a restart.
BACKENDS = {
    "redis": functools.partial(Redis, durable=True),
    "redlock": functools.partial(Redlock, durable=True, query="?durable=on&instance-timeout=2000"),
    "postgresql": PostgreSQL,
    "postgresql-leases": PostgreSQLLeases,
    "mysql": MySQL,
    "etcd": Etcd,
    "kubernetes": Kubernetes,
}

_FOR_PROGRAMS = BACKENDS | {
    "redis": Redis,
    "redlock": functools.partial(Redlock, count=5, query=""),
    "redis_cluster": RedisCluster,
    "sentinel": Sentinel,
    "etcd": functools.partial(Etcd, prefix=""),
}


def start_for_program(*specifications):
    """Start empty services, and return the variables in which another program finds them.

    A specification is a name, followed by options that commas separate: "postgresql,fsync=on". The
    variables are PAWL_TEST_<NAME> for the URL, and PAWL_TEST_<NAME>_PORT.
    """
    environment = {}
    for specification in specifications:
        name, *options = specification.split(",")
        service = _FOR_PROGRAMS[name](*options)
        url = service.nodes[0].url if name == "redis_cluster" else service.url
        environment[f"PAWL_TEST_{name.upper()}"] = url
        environment[f"PAWL_TEST_{name.upper()}_PORT"] = str(service.ports[0])
    return environment
