"""The SQL that brings a restored server to the end of a recovery, in its version's syntax."""

import re
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Final

from kingbus.binlog.gtid import GtidSet, format_gtid
from kingbus.binlog.mariadb_gtid import MARIADB, MYSQL, Position
from kingbus.inputs.addresses import Address
from kingbus.texts import sql_string

HOST: Final = "<host>"
USER: Final = "<user>"
PASSWORD: Final = "<password>"
"""Placeholders for values that are unknown here."""

LEFT_OUT_MAX: Final = 100
"""The most transactions that one recovery leaves out: there are statements for each."""

_CHANGE_SOURCE: Final = (8, 0, 23)
_START_REPLICA: Final = (8, 0, 22)
_REPLICA_VARIABLES: Final = (8, 0, 26)
_RESET_BINARY_LOGS: Final = (8, 2)
_CACHING_PASSWORDS: Final = (8, 0, 4)
_SOURCE_LISTS: Final = (8, 0, 23)
_ADDS_PURGED: Final = (8, 0)
_CHANNELS: Final = (5, 7)


@dataclass(frozen=True, slots=True, kw_only=True)
class Dialect:
    """The replication statements of one server version."""

    flavor: str
    version: tuple[int, ...]

    @classmethod
    def of(cls, flavor: str, version: str) -> "Dialect":
        """`version` is what the server calls itself, as `8.4.6-log`."""
        found = re.search(r"(\d+)\.(\d+)(?:\.(\d+))?", version.removeprefix("5.5.5-"))
        numbers = tuple(int(number or 0) for number in found.groups()) if found else (8, 4, 0)
        return cls(flavor=flavor or MYSQL, version=numbers)

    @property
    def is_mariadb(self) -> bool:
        return self.flavor == MARIADB

    @property
    def _replica(self) -> str:
        is_new = not self.is_mariadb and self.version >= _START_REPLICA
        return "REPLICA" if is_new else "SLAVE"

    @property
    def has_source_lists(self) -> bool:
        """Whether it supports a source list that the sources manage."""
        return not self.is_mariadb and self.version >= _SOURCE_LISTS

    def attach(
        self,
        host: str,
        port: int,
        user: str,
        password: str,
        *,
        tls: bool = False,
        moves: bool = False,
    ) -> str:
        """The statement that makes the server a replica with auto-positioning.

        If it `moves`, it connects to the next source of its list after it has lost one.
        """
        word = "SOURCE" if not self.is_mariadb and self.version >= _CHANGE_SOURCE else "MASTER"
        options = {
            "HOST": quoted(host),
            "PORT": str(port),
            "USER": quoted(user),
            "PASSWORD": quoted(password),
            "CONNECT_RETRY": "1",
        }
        if self.is_mariadb:
            options["USE_GTID"] = "slave_pos"
        else:
            options |= {"RETRY_COUNT": "2" if moves else "86400", "AUTO_POSITION": "1"}
            options |= {"CONNECTION_AUTO_FAILOVER": "1"} if moves else {}
        if tls:
            options["SSL"] = "1"
        words = [f"{word}_{name}={value}" for name, value in options.items()]
        if not self.is_mariadb and self.version >= _CACHING_PASSWORDS:
            words.append(f"GET_{word}_PUBLIC_KEY=1")
        verb = "CHANGE REPLICATION SOURCE TO" if word == "SOURCE" else "CHANGE MASTER TO"
        return f"{verb} {', '.join(words)}"

    @property
    def has_channels(self) -> bool:
        """Whether it can replicate from several sources."""
        return self.is_mariadb or self.version >= _CHANNELS

    def for_channel(self, statement: str, name: str) -> str:
        """The statement, from `attach` or `start`, for one of several channels."""
        if not self.is_mariadb:
            return f"{statement} FOR CHANNEL {quoted(name)}"
        verb = "CHANGE MASTER" if statement.startswith("CHANGE") else "START SLAVE"
        return f"{verb} {quoted(name)}{statement.removeprefix(verb)}"

    @property
    def workers(self) -> str:
        """The variable with the number of transactions that are applied in parallel."""
        if self.is_mariadb:
            return "slave_parallel_threads"
        is_new = self.version >= _REPLICA_VARIABLES
        return "replica_parallel_workers" if is_new else "slave_parallel_workers"

    @property
    def net_timeout(self) -> str:
        """The variable with the seconds after which a silent source counts as lost."""
        is_new = not self.is_mariadb and self.version >= _REPLICA_VARIABLES
        return "replica_net_timeout" if is_new else "slave_net_timeout"

    @property
    def start(self) -> str:
        return f"START {self._replica}"

    @property
    def stop(self) -> str:
        return f"STOP {self._replica}"

    @property
    def reset(self) -> str:
        """The statement that deletes received transactions that were not applied.

        The server requests them again.
        """
        return f"RESET {self._replica}"

    @property
    def detach(self) -> str:
        """The statement that removes the source."""
        return f"RESET {self._replica} ALL"

    @property
    def forget(self) -> str:
        """The statement that deletes the binary log and the executed GTIDs."""
        is_new = not self.is_mariadb and self.version >= _RESET_BINARY_LOGS
        return "RESET BINARY LOGS AND GTIDS" if is_new else "RESET MASTER"

    @property
    def status(self) -> str:
        """The statement that shows the replica status, for all channels."""
        return "SHOW ALL SLAVES STATUS" if self.is_mariadb else f"SHOW {self._replica} STATUS"

    def leave_out(self, gtid: str) -> Sequence[str]:
        """The statements for an empty transaction that replaces the one with this GTID (MySQL)."""
        return (
            f"SET GTID_NEXT={quoted(gtid)}",
            "BEGIN",
            "COMMIT",
            "SET GTID_NEXT='AUTOMATIC'",
        )


quoted: Final = sql_string


def each_gtid(gtids: GtidSet) -> Iterable[str]:
    """The GTIDs of a small set, one by one."""
    for uuid, tag, first, last in gtids.runs():
        for number in range(first, last + 1):
            yield format_gtid(uuid, tag, number)


def by_hand(
    dialect: Dialect,
    *,
    start: GtidSet,
    end: GtidSet,
    stops: Sequence[tuple[GtidSet, GtidSet]],
    node: Address | None,
    following: str = "",
    tells_start: bool = False,
) -> list[str]:
    """The statements of a complete recovery with an ordinary replication user, to be executed one
    by one.

    `stops` has each transaction that is left out, in the order of the log, after what was executed
    before it. `following` is the first transaction after the end, if known, because parallel
    workers can stop before a transaction but not after one. With `tells_start` the server may not
    know what its backup contains.
    """
    host, port = (node.host, node.port) if node is not None else (HOST, 3306)
    attach = dialect.attach(host, port, USER, PASSWORD)
    tells_start = tells_start and bool(start)
    if dialect.is_mariadb:
        found = _by_hand_mariadb(dialect, start, end, stops, attach)
        # In strict mode the GTIDs of loading a dump would collide with those that follow.
        forget = f"EXECUTE IMMEDIATE IF(@@GLOBAL.log_bin, {quoted(dialect.forget)}, 'DO 0')"
        return [forget, *found] if tells_start and found else found
    needed = end.subtract(start)
    statements = _telling(dialect, start) if tells_start and needed else []
    for _, gtid in stops:
        needed = needed.subtract(gtid)
        for name in each_gtid(gtid):
            statements += dialect.leave_out(name)
    if not needed:
        return statements
    until = f"SQL_AFTER_GTIDS={quoted(str(needed))}"
    if following:
        until = f"SQL_BEFORE_GTIDS={quoted(following)}"
    return [
        *statements,
        attach,
        f"{dialect.start} UNTIL {until}",
        f"SELECT WAIT_FOR_EXECUTED_GTID_SET({quoted(str(end))})",
        dialect.stop,
        dialect.detach,
    ]


def _telling(dialect: Dialect, start: GtidSet) -> list[str]:
    """A server asks for all that is not in its own set. Before 8.0 nothing can be added to that."""
    if dialect.version < _ADDS_PURGED:
        return [dialect.forget, f"SET GLOBAL gtid_purged={quoted(str(start))}"]
    lacked = f"GTID_SUBTRACT({quoted(str(start))}, @@GLOBAL.gtid_executed)"
    return [f"SET GLOBAL gtid_purged=CONCAT('+', {lacked})"]


def _by_hand_mariadb(
    dialect: Dialect,
    start: GtidSet,
    end: GtidSet,
    stops: Sequence[tuple[GtidSet, GtidSet]],
    attach: str,
) -> list[str]:
    if _position(start) == _position(end):
        return []
    statements = [f"SET GLOBAL gtid_slave_pos={_position(start)}", attach]
    for before, gtid in stops:
        statements += _until(dialect, before)
        statements.append(f"SET GLOBAL gtid_slave_pos={_position(before.union(gtid))}")
    return [*statements, *_until(dialect, end), dialect.detach]


def _position(gtids: GtidSet) -> str:
    return quoted(str(Position.of(gtids)))


def _until(dialect: Dialect, end: GtidSet) -> list[str]:
    return [
        f"{dialect.start} UNTIL master_gtid_pos={_position(end)}",
        f"SELECT MASTER_GTID_WAIT({_position(end)})",
        dialect.stop,
    ]
