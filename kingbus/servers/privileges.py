"""The privileges of a login. Without some, a server hides rows and reports no error."""

import re
from collections.abc import Iterable
from typing import Final

ALL: Final = "ALL PRIVILEGES"
PLUGINS: Final = "INSERT ON mysql.plugin"
_GRANT: Final = re.compile(r"GRANT (.+?) ON (\S+) TO ")


def privileges_in(grants: Iterable[str]) -> frozenset[str]:
    """The global privileges in the rows of SHOW GRANTS, and that to install a plugin."""
    found: set[str] = set()
    for match in filter(None, map(_GRANT.match, grants)):
        named, scope = {name.strip() for name in match[1].split(",")}, match[2].replace("`", "")
        if scope == "*.*":
            found |= named
        if scope in {"*.*", "mysql.*", "mysql.plugin"} and named & {"INSERT", ALL}:
            found.add(PLUGINS)
    return frozenset(found)
