import pytest
from harness.servers import Redis


@pytest.fixture
def server():
    return Redis()
