"""Keeps the relay's polls within the hourly limits of its account at a database server.

The server counts queries and logins for an hour, and then refuses the account until that hour is over. A replica asks
nothing while it streams, so a limit that suits replicas can be far too low for a relay that polls.
"""

import math
import re
from dataclasses import dataclass, field, replace
from typing import Final

import trio

from kingbus.base.problems import Problem, ProblemCode
from kingbus.base.texts import quote_sql_string
from kingbus.mysql.servers.errors import ServerRefusedError, SourceBusyError
from kingbus.mysql.servers.reader import ServerQueries

QUERIES_LIMIT: Final = "MAX_QUERIES_PER_HOUR"
LOGINS_LIMIT: Final = "MAX_CONNECTIONS_PER_HOUR"
LIGHT_POLLING_NEEDS: Final = {QUERIES_LIMIT: 6000, LOGINS_LIMIT: 700}
CLOSE_POLLING_NEEDS: Final = {QUERIES_LIMIT: 40000, LOGINS_LIMIT: 2500}
"""The lowest limits that slow no poll: of a relay that only pulls, and of one that may have to change its source."""
_RESERVE_MIN: Final = {QUERIES_LIMIT: 300, LOGINS_LIMIT: 30}
"""What polls leave for a few reconnects and commands, if that is more than `_RESERVE_SHARE` of the limit."""
_RESERVE_SHARE: Final = 0.2
_BURST_SHARE: Final = 0.1
_HOUR: Final = 3600.0
_RECHECK_SECONDS: Final = 1.0
_SLOWED_SECONDS: Final = 60.0
"""For how long a poll that had to wait is reported."""

_ACCOUNT: Final = re.compile(r"(?:CREATE USER|GRANT .*? TO) ((['`]).*?\2@(['`]).*?\3)(?: |$)")
_LIMIT: Final = re.compile(rf" ({QUERIES_LIMIT}|{LOGINS_LIMIT}) (\d+)")


@dataclass(frozen=True, slots=True, kw_only=True)
class HourlyLimits:
    """An account, quoted for SQL, and those of its hourly limits that are set, by their names in ALTER USER."""

    account: str = ""
    values: dict[str, int] = field(default_factory=dict)
    is_set_by_grant: bool = False
    """Whether the server is a MySQL 5.6, whose ALTER USER cannot set limits."""

    def list_below(self, needs: dict[str, int]) -> list[str]:
        return [name for name, value in self.values.items() if value < needs[name]]

    def describe(self, names: list[str]) -> str:
        return " and ".join(f"{name} {self.values[name]}" for name in names)


def parse_hourly_limits(definition: str) -> HourlyLimits:
    """Parse the result of SHOW CREATE USER, or MySQL 5.6's first line of SHOW GRANTS."""
    account = _ACCOUNT.match(definition)
    # Backticks would end a command in printed advice.
    name = "@".join(quote_sql_string(part[1:-1]) for part in account[1].rsplit("@", 1)) if account else ""
    values = {each: int(n) for each, n in _LIMIT.findall(definition) if int(n)}
    return HourlyLimits(account=name, values=values, is_set_by_grant=definition.startswith("GRANT"))


def read_hourly_limits(server: ServerQueries) -> HourlyLimits | None:
    """Read the limits of the session's own account, which needs no privilege. Return None if that is refused."""
    try:
        rows = server.ask("SHOW CREATE USER CURRENT_USER()")
    except (ServerRefusedError, SourceBusyError) as error:
        rows = (error.is_unsupported_feature and server.run_first_accepted_statement("SHOW GRANTS")) or []
    return parse_hourly_limits(str(next(iter(rows[0].values())))) if rows else None


def format_lifting_statement(limits: HourlyLimits, names: list[str]) -> str:
    """Return the SQL that removes limits. It needs no SUPER, and stops no replica that lacks the account."""
    verb = "GRANT USAGE ON *.* TO" if limits.is_set_by_grant else "ALTER USER IF EXISTS"
    return f"{verb} {limits.account} WITH {' '.join(f'{name} 0' for name in names)}"


class Allowance:
    """The part of one hourly limit that polls may use. It is a bucket that refills evenly."""

    def __init__(self, name: str, limit: int, now: float) -> None:
        usable = max(0.0, limit - max(limit * _RESERVE_SHARE, _RESERVE_MIN[name]))
        self._burst = usable * _BURST_SHARE
        self._per_second = (usable - self._burst) / _HOUR
        self._left, self._at = self._burst, now

    def left(self, now: float) -> float:
        return min(self._burst, self._left + (now - self._at) * self._per_second)

    def spend(self, count: int, now: float) -> None:
        # The server forgets after an hour, so no debt lasts longer.
        self._left, self._at = max(self.left(now) - count, -self._per_second * _HOUR), now


class PollBudget:
    """What this node may still ask at one address.

    Every login and query is counted with `spend`. Only polls ask `allows_poll` or await `wait_for_turn`, so a reconnect
    or an operator's command never waits.
    """

    def __init__(self) -> None:
        self.limits = HourlyLimits()
        self.used_up = ""
        """The limit for which the server refused the last login, or ""."""
        self._allowances: dict[str, Allowance] = {}
        self._turn = trio.Lock()
        self._slowed_by: list[str] = []
        self._slowed_at = -math.inf

    def set_limits(self, limits: HourlyLimits) -> None:
        if limits.values != self.limits.values:
            now = trio.current_time()
            self._allowances = {name: Allowance(name, limit, now) for name, limit in limits.values.items()}
            self._slowed_at = -math.inf
        self.limits = limits

    def spend(self, name: str, count: int) -> None:
        if allowance := self._allowances.get(name):
            allowance.spend(count, trio.current_time())

    def _list_spent(self) -> list[str]:
        return [name for name, each in self._allowances.items() if each.left(trio.current_time()) <= 0]

    @property
    def allows_poll(self) -> bool:
        """Whether a poll may log in and ask now."""
        return not self._list_spent()

    async def wait_for_turn(self, *, logs_in: bool) -> None:
        """Wait until a poll may be made. Polls take turns, so that a frequent one cannot starve a rare one."""
        while logs_in and LOGINS_LIMIT in self._list_spent():
            await self._pause(LOGINS_LIMIT)
        if QUERIES_LIMIT in self._list_spent():
            async with self._turn:
                while QUERIES_LIMIT in self._list_spent():
                    await self._pause(QUERIES_LIMIT)

    async def _pause(self, name: str) -> None:
        self._slowed_by, self._slowed_at = [name], trio.current_time()
        await trio.sleep(_RECHECK_SECONDS)

    def list_low_limits(self, needs: dict[str, int]) -> list[str]:
        """List the limits that are below `needs`, or else those that have just slowed a poll."""
        is_slowed = trio.current_time() < self._slowed_at + _SLOWED_SECONDS
        return self.limits.list_below(needs) or (self._slowed_by if is_slowed else [])

    def find_problem(self, address: str, user: str, *, is_watched_closely: bool, is_pulling: bool) -> Problem | None:
        """Return the problem of a limit that is used up, or too low for the polls."""
        needs = CLOSE_POLLING_NEEDS if is_watched_closely else LIGHT_POLLING_NEEDS
        account = self.limits.account or quote_sql_string(user)
        if self.used_up:
            names = [self.used_up]
            text = f"the relay's account has used up its {self.used_up} at {address}, so the relay cannot reconnect"
        elif names := self.list_low_limits(needs):
            text = (
                f"the relay's account has {self.limits.describe(names)} at {address}, so the relay polls less often, "
                "and notices changes there late or never"
            )
        else:
            return None
        lift = format_lifting_statement(replace(self.limits, account=account), names)
        enough = " and ".join(f"{name} {max(needs[name], 2 * self.limits.values.get(name, 0))}" for name in names)
        return Problem(
            code=ProblemCode.ACCOUNT_LIMIT,
            subject=address,
            text=text,
            action=f"at the primary: `{lift}`, then `kingbus source start`",
            advice=f"at the primary: `{lift}`. To keep a limit, set {enough}. Then have the relay read it at once: "
            "`kingbus source start`",
            is_only_warning=not is_watched_closely and (is_pulling or not self.used_up),
        )
