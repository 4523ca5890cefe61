"""Reads the version that a server names itself by, as `8.4.6-log` or `5.5.5-10.11.6-MariaDB`."""

import functools
import re
from dataclasses import dataclass
from typing import Final

SOURCE_LISTS: Final = (8, 0, 23)
"""The first MySQL version whose replicas can fail over between sources by a managed source list."""
GREETING_PREFIX: Final = "5.5.5-"
"""MariaDB 10 greets with this before its version, because old replicas read only one digit."""
_NUMBERS: Final = re.compile(r"(\d{1,9})\.(\d{1,9})(?:\.(\d{1,9}))?")


@dataclass(frozen=True, slots=True, kw_only=True)
class Version:
    """A server's version. `numbers` has three items, or none if the text names no release."""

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

    def is_mysql_from(self, *release: int) -> bool:
        """Return whether the server is MySQL of this release or a later one; False if unknown."""
        return not self.is_mariadb and self.numbers >= release

    def is_mysql_before(self, *release: int) -> bool:
        """Return whether the server is MySQL of an earlier release; False if unknown."""
        return not self.is_mariadb and () < self.numbers < release

    def is_mariadb_or_before(self, *release: int) -> bool:
        """Return whether the server is known to lack what MySQL introduced with this release."""
        return self.is_mariadb or self.is_mysql_before(*release)


@functools.lru_cache(maxsize=64)
def version_of(text: str) -> Version:
    """Parse a server's version string, such as `8.4.6-log`. Any text is accepted; a text without a
    release number gives empty `numbers`.
    """
    found = _NUMBERS.search(text.removeprefix(GREETING_PREFIX))
    return Version(
        numbers=tuple(int(number or 0) for number in found.groups()) if found else (),
        is_mariadb="mariadb" in text.lower(),
    )


def flavor_of(version: str) -> str:
    """Return `mysql` or `mariadb`, according to a server's version string."""
    return version_of(version).flavor
