import pytest
from harness.proxy import Proxy
from harness.servers import Etcd


@pytest.fixture
def etcd():
    """A single member. Its methods refer to the keys of the lock "n" by default."""
    return Etcd()


@pytest.fixture
def proxy(etcd):
    return Proxy(etcd)
