"""Derives each admin API route's access rule from its `Route` decorator: the required role, and whether the route
changes anything or connects to a database server.

An account that is restricted to one replication channel may use the routes that take a `channel` parameter.
"""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from typing import Final, Literal, TypeAlias

from kingbus.admin.common.operation import Route
from kingbus.relay.accounts.roles import AdminApiRole

READ_ONLY_HTTP_METHODS: Final = frozenset({"GET", "HEAD", "OPTIONS"})
PRIMARY_CHECK_PATH_TEMPLATE: Final = "/primary/{address}"
"""The path template of the load balancers' check whether a server is the primary. It is the admin API's only path with
a parameter.
"""

ChannelLocation: TypeAlias = Literal["query", "body", "none", "all"]
"""Where an admin request carries the replication channel's name: in the URL `query` or the JSON `body`. `none` means
that the route involves no channel, and `all` that it covers all channels.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class AccessRule:
    """The access rule of one admin API route. `role` is the lowest role that may use the route, and `dials` names the
    fields with addresses that the request makes a node connect to.
    """

    method: str
    path: str
    role: AdminApiRole
    changes: bool
    channel: ChannelLocation
    dials: tuple[str, ...] | None = None
    reveals_no_table_data: bool = False

    @property
    def is_audited(self) -> bool:
        """Whether requests to this route are written to the audit log, because they change something or make a node
        connect to a server.
        """
        return self.changes or self.dials is not None


class AccessRuleTable:
    """Looks up the access rule for a request's method and path."""

    def __init__(self, routes: Iterable[Route]) -> None:
        self._rules: dict[tuple[str, str], AccessRule] = {}
        for route in routes:
            # Reject duplicate routes, because one route's access rule could then be applied to the other route's
            # handler.
            assert (route.method, route.path) not in self._rules, route.path
            self._rules[route.method, route.path] = _access_rule_for_route(route)

    def __iter__(self) -> Iterator[AccessRule]:
        return iter(self._rules.values())

    def find_rule_for_request(self, method: str, path: str) -> AccessRule | None:
        """Return the rule for a request, or None if no route matches."""
        return self._rules.get((method, route_template_for_path(path)))


def route_template_for_path(path: str) -> str:
    """Return the path template of the route that serves a request's path."""
    return PRIMARY_CHECK_PATH_TEMPLATE if path.startswith("/primary/") else path


def _access_rule_for_route(route: Route) -> AccessRule:
    only_reads = route.method in READ_ONLY_HTTP_METHODS or route.is_read_only_post or route.role is AdminApiRole.NONE
    return AccessRule(
        method=route.method,
        path=route.path,
        role=route.role,
        changes=not only_reads,
        channel=_channel_parameter_location(route),
        dials=route.dials,
        reveals_no_table_data=route.reveals_no_table_data,
    )


def _channel_parameter_location(route: Route) -> ChannelLocation:
    if route.reveals_no_channel_data:
        return "none"
    if any(each.name == "channel" for each in route.query):
        return "query"
    return "body" if route.body is not None and "channel" in route.body.model_fields else "all"
