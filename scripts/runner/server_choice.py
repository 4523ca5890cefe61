"""The servers that `--server` can name."""

from collections.abc import Iterable

from scripts.runner import environment
from tests.support import installations
from tests.support.installations import MARIADB, MYSQL_9, Installation

NAMES = (MYSQL_9, MARIADB, "mysql-5.7", "mysql-8.0", "mysql-8.4")


def fetch(names: Iterable[str]) -> None:
    """Fetch these servers, and MySQL 9, whose client programs all drills use."""
    environment.fetch("modern", *(name for name in names if name != MYSQL_9))


def installation(name: str) -> Installation:
    """Find a server that was fetched."""
    if name == MYSQL_9:
        return installations.modern()
    return installations.mariadb() if name == MARIADB else installations.release(name)
