"""Tests, for `kingbus doctor`, whether the source server accepts the accounts under which kingbus forwards users' SQL
queries (`--queries-as`).
"""

from collections.abc import Callable, Mapping
from typing import Final

import trio

from kingbus.admin.common.operation import Route
from kingbus.admin.users import models
from kingbus.base.pb.command_pb2 import User
from kingbus.base.tasks import run_for_each
from kingbus.mysql.protocol.errors import MySQLError
from kingbus.mysql.servers.errors import ER_ACCESS_DENIED, SourceAccountUnusableError
from kingbus.mysql.servers.wire.driver import ClientSessionOptions
from kingbus.relay.accounts.roles import AdminApiRole
from kingbus.relay.accounts.users import QueryForwardingAccount, user_from_stored_record
from kingbus.relay.replicas.proxy.source_access import SourceProxyConnector
from kingbus.relay.state.accounts import ANY_HOST
from kingbus.relay.state.relay_state import RelayState

SOURCE_TEST_LOGIN_SECONDS_MAX: Final = 5.0
LOGIN_RESULT_CACHE_SECONDS: Final = 5.0
"""How long the result of a test login to the source is cached, so that API callers cannot flood the source
with logins.
"""

_ChannelAndAccount = tuple[str, QueryForwardingAccount]
"""One login to test: the name of a replication channel, and an account on that channel's source."""
_TestResult = tuple[str, str, bool]
"""The result of a test login, its reason, and whether the account is refused whatever the password."""


def describe_source_login(
    user: User, channel: str, result: str, reason: str, is_account_unusable: bool
) -> models.SourceLoginData:
    return models.SourceLoginData(
        name=user.name,
        host=user.host or ANY_HOST,
        channel=channel,
        queries_as=user.queries.user,
        queries_login=user.queries.login,
        result=result,
        reason=reason,
        is_account_unusable=is_account_unusable,
    )


class SourceLoginChecker:
    """Tests whether the source servers accept the accounts under which users' SQL queries are forwarded
    (`--queries-as`).

    `state` returns the cluster-wide state. `access` takes a replication channel's name and returns the object that
    opens connections to its source.
    """

    TAG = "users"

    def __init__(
        self, *, state: Callable[[], RelayState], access: Callable[[str], SourceProxyConnector | None]
    ) -> None:
        self._state = state
        self._access = access
        self._trying = trio.Lock()
        self._results: Mapping[_ChannelAndAccount, _TestResult] = {}
        self._fresh_until = float("-inf")

    @Route(
        "GET",
        "/users/source-logins",
        role=AdminApiRole.READ,
        summary="Test whether the source accepts the users' --queries-as accounts",
        description="This node logs in to the source with each saved --queries-as account. "
        f"Results are cached for {LOGIN_RESULT_CACHE_SECONDS:g} s.",
    )
    async def source_logins(self) -> list[models.SourceLoginData]:
        state = self._state()
        names = {0: ""} | {number: name for name, number in state.channels.items()}
        users = [
            (user, (names[user.channel], account))
            for _, user in sorted(state.users.items())
            if user.channel in names and (account := user_from_stored_record(user).query_forwarding_account)
        ]
        results = await self._try_source_logins({login for _, login in users})
        return [describe_source_login(user, login[0], *results[login]) for user, login in users]

    async def _try_source_logins(self, logins: set[_ChannelAndAccount]) -> Mapping[_ChannelAndAccount, _TestResult]:
        async with self._trying:
            if trio.current_time() >= self._fresh_until or not logins <= self._results.keys():
                self._results = await run_for_each(logins, lambda login: self._try_source_login(*login))
                self._fresh_until = trio.current_time() + LOGIN_RESULT_CACHE_SECONDS
            return self._results

    async def _try_source_login(self, channel: str, account: QueryForwardingAccount) -> _TestResult:
        """Try one login to a channel's source."""
        access = self._access(channel)
        if access is None:
            return "unchecked", "this node does not forward statements to the source", False
        try:
            link = await access.open_proxy_connection(
                access.require_current_source(), account, ClientSessionOptions(), SOURCE_TEST_LOGIN_SECONDS_MAX
            )
        except MySQLError as error:
            result = "refused" if error.code == ER_ACCESS_DENIED else "unchecked"
            return (
                result,
                str(error.__cause__ or error.message),
                isinstance(error.__cause__, SourceAccountUnusableError),
            )
        link.close()
        return "ok", "", False
