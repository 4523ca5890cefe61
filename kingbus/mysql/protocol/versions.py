"""Parses and compares MySQL and MariaDB version strings, such as `8.4.6-log` and `5.5.5-10.11.6-MariaDB`."""

import functools
import re
from dataclasses import dataclass
from typing import Final

MANAGED_FAILOVER_MYSQL_VERSION_MIN: Final = (8, 0, 23)
"""The first MySQL version with `asynchronous_connection_failover_add_managed`, which lets a replica discover and fail
over to the other servers of a group.
"""
MARIADB_GREETING_PREFIX: Final = "5.5.5-"
"""The fake prefix that MariaDB 10 puts before its version in the handshake, because old replicas read only the first
digit of the version.
"""
_VERSION_NUMBER_PATTERN: Final = re.compile(r"(\d{1,9})\.(\d{1,9})(?:\.(\d{1,9}))?")


@dataclass(frozen=True, slots=True, kw_only=True)
class ServerVersion:
    """The parsed version of a MySQL or MariaDB server. `numbers` is (major, minor, patch), or empty if the version
    string had no version number.
    """

    numbers: tuple[int, ...]
    is_mariadb: bool

    @property
    def flavor(self) -> str:
        """The kind of server, `mysql` or `mariadb`."""
        return "mariadb" if self.is_mariadb else "mysql"

    @property
    def series(self) -> tuple[int, ...]:
        """The release series: the first two numbers of the version."""
        return self.numbers[:2]

    def is_mysql_at_least(self, *release: int) -> bool:
        """Return whether the server is MySQL, not MariaDB, with a version of at least `release`, such as (8, 0, 23). An
        unknown version gives False.
        """
        return not self.is_mariadb and self.numbers >= release

    def is_mysql_before(self, *release: int) -> bool:
        """Return whether the server is MySQL, not MariaDB, with a version below `release`, such as (8, 0, 23). An
        unknown version gives False.
        """
        return not self.is_mariadb and () < self.numbers < release

    def is_mariadb_or_mysql_before(self, *release: int) -> bool:
        """Return whether the server is MariaDB, or is MySQL older than `release`. Use this to detect servers that lack
        a feature which MySQL added in that release.
        """
        return self.is_mariadb or self.is_mysql_before(*release)

    @property
    def keeps_dead_replica_entries(self) -> bool:
        """Whether the server has MySQL's bug 29915479, which 5.6.48, 5.7.30 and 8.0.20 have fixed.

        If a client registers as a replica and disconnects without requesting a binlog dump, such a server keeps the
        entry in its list of replicas. The entry points to freed memory, and the next SHOW SLAVE HOSTS can crash the
        server.
        """
        fixed: dict[tuple[int, ...], tuple[int, ...]] = {(5, 6): (5, 6, 48), (5, 7): (5, 7, 30)}
        return self.is_mysql_before(*fixed.get(self.series, (8, 0, 20)))


@functools.lru_cache(maxsize=64)
def parse_server_version(text: str) -> ServerVersion:
    """Parse a server's version string, such as `8.4.6-log`. Any text is accepted; a text without a release number gives
    empty `numbers`.
    """
    found = _VERSION_NUMBER_PATTERN.search(text.removeprefix(MARIADB_GREETING_PREFIX))
    return ServerVersion(
        numbers=tuple(int(number or 0) for number in found.groups()) if found else (),
        is_mariadb="mariadb" in text.lower(),
    )


def server_flavor_of(version: str) -> str:
    """Return `mysql` or `mariadb`, according to a server's version string."""
    return parse_server_version(version).flavor
