"""Which server versions a test runs with."""

import pytest

from tests.support.installations import MYSQL_9, MYSQL_56


def nightly(*values: object) -> object:
    """Return a further variant of a test, which is `thorough` and so left to `.ci/nightly`."""
    return pytest.param(*values, marks=pytest.mark.thorough)


mysql_56_is_thorough = pytest.mark.parametrize("installation", [MYSQL_9, nightly(MYSQL_56)], indirect=True)
"""For long tests of what does not depend on the version; others show that MySQL 5.6 works."""
