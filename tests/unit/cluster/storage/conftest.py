"""Logs to look at: on a simulated disk, small enough that every byte can be damaged."""

import pytest

from tests.support.storage.logs import Logs


@pytest.fixture
def logs():
    return Logs()
