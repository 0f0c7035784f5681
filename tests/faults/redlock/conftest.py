import pytest
from faults.redlock.common import Instances


@pytest.fixture
def redlock():
    return Instances()
