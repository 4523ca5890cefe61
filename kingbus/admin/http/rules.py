"""Finds the `Route` of a request, which is also its access rule: it gives the required role, and says whether the route
changes anything or connects to a database server.

An account that is restricted to one replication channel may use the routes that take a `channel` parameter.
"""

from collections.abc import Iterable, Iterator
from typing import Final

from kingbus.admin.common.operation import Route

PRIMARY_CHECK_PATH_TEMPLATE: Final = "/primary/{address}"
"""The path template of the load balancers' check whether a server is the primary. It is the admin API's only path with
a parameter.
"""


class AccessRuleTable:
    """Looks up the access rule for a request's method and path."""

    def __init__(self, routes: Iterable[Route]) -> None:
        self._rules: dict[tuple[str, str], Route] = {}
        for route in routes:
            # Reject duplicate routes, because one route's access rule could then be applied to the other route's
            # handler.
            assert (route.method, route.path) not in self._rules, route.path
            self._rules[route.method, route.path] = route

    def __iter__(self) -> Iterator[Route]:
        return iter(self._rules.values())

    def find_rule_for_request(self, method: str, path: str) -> Route | None:
        """Return the rule for a request, or None if no route matches."""
        return self._rules.get((method, route_template_for_path(path)))


def route_template_for_path(path: str) -> str:
    """Return the path template of the route that serves a request's path."""
    return PRIMARY_CHECK_PATH_TEMPLATE if path.startswith("/primary/") else path
