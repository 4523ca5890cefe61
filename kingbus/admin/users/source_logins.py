"""Tests, for `kingbus doctor`, whether the source server accepts the accounts under which kingbus forwards users' SQL
queries (`--queries-as`), and keeps on the leader which of them a channel's source refuses.

Most is learned from the logins that clients and `kingbus doctor` cause at any node. The leader also tests each account
when it or the source is new, and then rarely, because refused passwords can lock an account.
"""

from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from dataclasses import KW_ONLY, dataclass, field
from typing import Final

import trio

from kingbus.admin.api.errors import BadRequestError
from kingbus.admin.api.member_requests import Forward
from kingbus.admin.common.operation import ForwardedLeaderOperation, Route
from kingbus.admin.users import models
from kingbus.base.errors import KingbusError
from kingbus.base.pb.command_pb2 import User
from kingbus.base.tasks import run_for_each
from kingbus.mysql.protocol.errors import MySQLError
from kingbus.mysql.servers.errors import ER_ACCESS_DENIED, SourceAccountUnusableError
from kingbus.mysql.servers.wire.driver import ClientSessionOptions
from kingbus.relay.accounts.roles import AdminApiRole
from kingbus.relay.accounts.users import QueryForwardingAccount, user_from_stored_record
from kingbus.relay.log.channel_log import ChannelBinlogReader
from kingbus.relay.replicas.proxy.source_access import (
    LoginOutcome,
    SourceProxyConnector,
    current_source_server,
    login_key,
)
from kingbus.relay.source.monitor.address import WRONG_PASSWORD_BACKOFF_SECONDS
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

_OUTCOMES_PATH: Final = "/internal/users/source-logins"
ACCEPTED_PAUSE_SECONDS: Final = 300.0
UNUSABLE_PAUSE_SECONDS: Final = 60.0
"""The pause after a refusal that counts as no wrong password, as of a locked account, and after no answer."""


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


@dataclass(eq=False, kw_only=True)
class SourceLoginChecker:
    """Tests whether the source servers accept the accounts under which users' SQL queries are forwarded
    (`--queries-as`).

    `state` returns the cluster-wide state. `access` takes a replication channel's name and returns the object that
    opens connections to its source.
    """

    TAG = "users"

    state: Callable[[], RelayState]
    access: Callable[[str], SourceProxyConnector | None]
    _trying: trio.Lock = field(default_factory=trio.Lock, init=False)
    _results: Mapping[_ChannelAndAccount, _TestResult] = field(default_factory=dict, init=False)
    _fresh_until: float = field(default=float("-inf"), init=False)

    @Route(
        "GET",
        "/users/source-logins",
        role=AdminApiRole.READ,
        summary="Test whether the source accepts the users' --queries-as accounts",
        description="This node logs in to the source with each saved --queries-as account. "
        f"Results are cached for {LOGIN_RESULT_CACHE_SECONDS:g} s.",
    )
    async def source_logins(self) -> list[models.SourceLoginData]:
        state = self.state()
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
        access = self.access(channel)
        if access is None:
            return "unchecked", "this node does not forward statements to the source", False
        try:
            await _log_in_once(access, account)
        except MySQLError as error:
            result = "refused" if error.code == ER_ACCESS_DENIED else "unchecked"
            cause = error.__cause__
            return result, str(cause or error.message), isinstance(cause, SourceAccountUnusableError)
        return "ok", "", False


@dataclass(slots=True)
class LoginRecord:
    """What is known of one account at one server, and when to test it next."""

    refusal: str = ""
    is_account_unusable: bool = False
    due_at: float = float("-inf")
    wrong_passwords: int = 0

    def note(self, outcome: LoginOutcome, now: float) -> None:
        self.refusal = outcome.refusal
        self.is_account_unusable = bool(outcome.refusal) and not outcome.is_password_wrong
        if outcome.is_password_wrong:
            pauses = WRONG_PASSWORD_BACKOFF_SECONDS
            pause = pauses[min(self.wrong_passwords, len(pauses) - 1)]
            self.wrong_passwords += 1
        elif outcome.refusal:
            pause = UNUSABLE_PAUSE_SECONDS
        else:
            pause, self.wrong_passwords = ACCEPTED_PAUSE_SECONDS, 0
        self.due_at = now + pause


@dataclass(eq=False, repr=False)
class SourceLoginWatch:
    """Follows the logins of one channel's accounts for `--queries-as`. Call `look` every few seconds."""

    relay: ChannelBinlogReader
    access: SourceProxyConnector
    _: KW_ONLY
    channel_name: Callable[[], str]
    users: Callable[[], Collection[User]]
    forward: Forward
    is_leader: Callable[[], bool]
    is_pulling: Callable[[], bool]
    _records: dict[str, LoginRecord] = field(default_factory=dict, init=False)

    def _list_logins(self) -> list[tuple[str, User, QueryForwardingAccount]]:
        """List the users with `--queries-as`, each with the key of its account at the current source.

        A user who is bound to no channel counts for a named one only after a login there.
        """
        state = self.relay.state
        users = [each for each in self.users() if each.channel in {0, state.channel} and each.HasField("queries")]
        if not users or (server := current_source_server(state)) is None:
            return []
        accounts = ((each, user_from_stored_record(each).query_forwarding_account) for each in users)
        logins = [(login_key(server, account), user, account) for user, account in accounts if account]
        return [each for each in logins if each[1].channel == state.channel or each[0] in self._records]

    def list_refused(self) -> list[models.SourceLoginData]:
        return [
            describe_source_login(
                user,
                self.channel_name() if user.channel else "",
                "refused",
                record.refusal,
                record.is_account_unusable,
            )
            for key, user, _ in self._list_logins()
            if (record := self._records.get(key)) and record.refusal
        ]

    @ForwardedLeaderOperation("POST", _OUTCOMES_PATH)
    async def note_outcomes(self, body: object) -> str:
        """Take over how the latest logins of another node have ended."""
        try:
            reported = body["outcomes"] if isinstance(body, dict) else None
            self._note({str(key): LoginOutcome(str(text), bool(is_wrong)) for key, text, is_wrong in reported or ()})
        except KeyError, TypeError, ValueError:
            raise BadRequestError("the outcomes of logins are malformed") from None
        return ""

    def _note(self, outcomes: dict[str, LoginOutcome]) -> None:
        for key, outcome in outcomes.items():
            self._records.setdefault(key, LoginRecord()).note(outcome, trio.current_time())

    async def look(self) -> None:
        """Test the accounts that are due if this node leads. Otherwise tell the leader of this node's logins."""
        outcomes = self.access.take_login_outcomes()
        if not self.is_leader():
            self._records.clear()
            if outcomes:
                body = {"channel": self.channel_name(), "outcomes": [[key, *each] for key, each in outcomes.items()]}
                with suppress(KingbusError), trio.move_on_after(SOURCE_TEST_LOGIN_SECONDS_MAX):
                    await self.forward("POST", _OUTCOMES_PATH, body, wait=False)
            return
        self._note(outcomes)
        logins = self._list_logins()
        self._records = {key: self._records.get(key) or LoginRecord() for key, _, _ in logins}
        for key, _, account in logins:
            if trio.current_time() >= self._records[key].due_at and self.is_pulling():
                self._records[key].due_at = trio.current_time() + UNUSABLE_PAUSE_SECONDS
                await self._test(account)

    async def _test(self, account: QueryForwardingAccount) -> None:
        with suppress(MySQLError):
            await _log_in_once(self.access, account)
        self._note(self.access.take_login_outcomes())


async def _log_in_once(access: SourceProxyConnector, account: QueryForwardingAccount) -> None:
    server, options = access.require_current_source(), ClientSessionOptions()
    (await access.open_proxy_connection(server, account, options, SOURCE_TEST_LOGIN_SECONDS_MAX)).close()
