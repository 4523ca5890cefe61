"""Judges whether a source logs what its readers need. This module does no I/O.

Every reader needs an unfiltered log with checksums. Only connectors need whole, uncompressed rows.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Final, NamedTuple

from kingbus.base.pb.command_pb2 import User
from kingbus.base.problems import Problem, ProblemCode
from kingbus.base.texts import escape_and_truncate, format_shell_arguments
from kingbus.mysql.binlog.mariadb_gtid import MARIADB
from kingbus.mysql.protocol.versions import parse_server_version, server_flavor_of
from kingbus.mysql.servers.server_info import BINLOG_FILTER_NAMES
from kingbus.relay.accounts.users import REPLICATION, RIGHT_MONITOR
from kingbus.relay.log.event_forms import SIGHTING_SECONDS, EventForm
from kingbus.relay.state.accounts import ANY_HOST
from kingbus.relay.state.retention import OldestBinlogNeededByReplica

_NAMED_USERS_MAX: Final = 3
_IN_PARAMETERS: Final = "in the parameters of the source's provider"
_RECONNECT: Final = "Open sessions keep the old value, so let the applications reconnect"
_NEW_SNAPSHOT: Final = "A connector that has read such changes needs a new snapshot"


class _Need(NamedTuple):
    """What connectors need of a variable, and what happens otherwise. `wanted` is written as in SQL."""

    code: ProblemCode
    wanted: str
    harm: str
    form: EventForm | None = None
    events: str = ""


_COMPRESSION: Final = _Need(
    ProblemCode.SOURCE_COMPRESSES,
    "OFF",
    "connectors that cannot unpack them miss those changes",
    EventForm.COMPRESSED,
    "compressed events",
)
_NEED_BY_VARIABLE: Final = {
    "binlog_format": _Need(
        ProblemCode.SOURCE_LOGS_STATEMENTS,
        "ROW",
        "connectors miss the changes that are logged as statements",
        EventForm.STATEMENT,
        "statements in place of rows",
    ),
    "binlog_transaction_compression": _COMPRESSION,
    "log_bin_compress": _COMPRESSION,
    "binlog_row_value_options": _Need(
        ProblemCode.SOURCE_PARTIAL_JSON,
        "''",
        "connectors miss updates of JSON columns, or get a difference in place of the document",
        EventForm.PARTIAL_JSON,
        "PARTIAL_JSON updates",
    ),
    "binlog_row_image": _Need(ProblemCode.SOURCE_ROW_IMAGE, "FULL", "connectors get rows that lack columns"),
}


@dataclass(frozen=True, slots=True, kw_only=True)
class KnownConnector:
    """A connector that is attached, or that the relay still waits for."""

    name: str
    user: str
    accounts: Sequence[User] = ()
    """The cluster's accounts with that name. The user of a listener has none."""
    is_by_position: bool = False

    @property
    def gets_events_unpacked(self) -> bool:
        return bool(self.accounts) and all(each.tables for each in self.accounts)

    @property
    def sees_rising_names(self) -> bool:
        return bool(self.accounts) and all(each.tables or each.HasField("queries") for each in self.accounts)


@dataclass(frozen=True, slots=True, kw_only=True)
class SourceLogging:
    """How a source writes its binary log. A variable that is missing is unknown, or does not exist there."""

    address: str
    version: str
    variables: Mapping[str, str] = field(default_factory=dict)
    has_checksums: bool = True
    recent_forms: Collection[EventForm] = ()
    is_managed: bool = False
    is_in_group: bool = False


def list_known_connectors(
    readers: Iterable[OldestBinlogNeededByReplica], users: Collection[User], channel: int
) -> list[KnownConnector]:
    return [
        KnownConnector(
            name=reader.replica,
            user=dump.user,
            accounts=[each for each in users if each.name == dump.user and each.channel in {0, channel}],
            is_by_position=dump.is_by_position,
        )
        for reader in readers
        if reader.channel == channel and (dump := reader.last_dump) and dump.needs_rows
    ]


def list_configured_forms(variables: Mapping[str, str]) -> set[EventForm]:
    """Return the forms in which the source's global variables make it log."""
    return {need.form for name, need in _NEED_BY_VARIABLE.items() if need.form and _differs(variables, name)}


def _differs(variables: Mapping[str, str], name: str) -> bool:
    return name in variables and variables[name].upper() != _NEED_BY_VARIABLE[name].wanted.strip("'")


def judge_source(source: SourceLogging, connectors: Sequence[KnownConnector], channel: str) -> Iterator[Problem]:
    """Yield a problem for each way in which the source's log fails one of its readers."""
    for name, need in _NEED_BY_VARIABLE.items():
        is_compression = need is _COMPRESSION
        harmed = [each for each in connectors if not (is_compression and each.gets_events_unpacked)]
        if harmed and (problem := _judge_variable(source, name, need)):
            problem = _advise_unpacking(problem, harmed, channel) if is_compression else problem
            forget = f"kingbus replica forget {format_shell_arguments(harmed[0].name, channel=channel)}"
            yield replace(problem, advice=f"{problem.advice}. Forget any that will not return, as in `{forget}`")
    if filters := {name: value for name in BINLOG_FILTER_NAMES if (value := source.variables.get(name))}:
        shown = " and ".join(f"{name}={escape_and_truncate(value)}" for name, value in filters.items())
        place = "the parameters of the source's provider" if source.is_managed else "the source's configuration file"
        action = f"remove {' and '.join(filters)} from {place}, and restart the source"
        yield Problem(
            code=ProblemCode.SOURCE_FILTERS,
            subject=source.address,
            text=f"the source {source.address} has {shown}, so no reader gets the changes of some databases",
            action=action,
            advice=f"{action}. To keep tables from some readers only, give their users --tables",
        )
    cannot_have_checksums = source.is_in_group and not parse_server_version(source.version).is_mysql_at_least(8, 0, 21)
    if not source.has_checksums and not cannot_have_checksums:
        action, advice = _advise_setting(source, "binlog_checksum", "CRC32")
        yield Problem(
            code=ProblemCode.SOURCE_NO_CHECKSUMS,
            subject=source.address,
            text=f"the source {source.address} has binlog_checksum=NONE, so damaged events reach all readers unnoticed",
            action=action,
            advice=advice,
        )


def _judge_variable(source: SourceLogging, name: str, need: _Need) -> Problem | None:
    if _differs(source.variables, name):
        what = f"has {name}={escape_and_truncate(source.variables[name])}"
        action, advice = _advise_setting(source, name, need.wanted)
        advice = f"{advice}. {_RECONNECT}"
    elif need.form in source.recent_forms and name == _name_variable_of(source, name, need):
        what = f"has lately logged {need.events} ({name})"
        action = f"let no session at the source set {name}, and reconnect those that began before it was changed"
        advice = f"{action}. This problem ends {SIGHTING_SECONDS / 60:.0f} minutes after the last such event"
    else:
        return None
    return Problem(
        code=need.code,
        subject=source.address,
        text=f"the source {source.address} {what}, so {need.harm}",
        action=action,
        advice=f"{advice}. {_NEW_SNAPSHOT}",
    )


def _name_variable_of(source: SourceLogging, name: str, need: _Need) -> str:
    """Return the variable that meets the need at this source, because each flavor has its own for compression."""
    if need is not _COMPRESSION:
        return name
    return "log_bin_compress" if server_flavor_of(source.version) == MARIADB else "binlog_transaction_compression"


def _advise_setting(source: SourceLogging, name: str, value: str) -> tuple[str, str]:
    """Return the action and the advice that set a variable for good."""
    if source.is_managed:
        action = f"set {name} = {value} {_IN_PARAMETERS}"
        return action, action
    is_persisted = parse_server_version(source.version).is_mysql_at_least(8)
    statement = f"SET {'PERSIST' if is_persisted else 'GLOBAL'} {name} = {value}"
    also = "" if is_persisted else ", and the same in its configuration file"
    return f"at the source: {statement}", f"at the source: `{statement}`{also}. If it is managed: {_IN_PARAMETERS}"


def _advise_unpacking(problem: Problem, harmed: Sequence[KnownConnector], channel: str) -> Problem:
    """Put first the remedy that leaves the compression on."""
    commands = _list_tables_commands(harmed, channel)
    own_user = "a user of its own with --tables '*.*'"
    action = commands[0] if commands else f"give each connector {own_user}"
    how = ", ".join(f"`{each}`" for each in commands) or action
    shared = f". If replicas log in as the same user, give the connector {own_user}" if commands else ""
    # Debezium resumes inside a transaction by counting events, and a user with --tables gets fewer.
    advice = f"stop the connector between two transactions, and let the relay unpack the events: {how}{shared}"
    return replace(problem, action=action, advice=f"{advice}. Or {problem.advice}")


def _list_tables_commands(connectors: Iterable[KnownConnector], channel: str) -> list[str]:
    """List the commands that give `--tables '*.*'` to those of the connectors' accounts that can have it."""
    commands = (
        "kingbus user set "
        + format_shell_arguments(
            each.name,
            host="" if each.host == ANY_HOST else each.host,
            channel=channel if each.channel else "",
            tables="*.*",
        )
        for connector in connectors
        for each in connector.accounts
        if not each.tables and set(each.rights) <= {REPLICATION, RIGHT_MONITOR}
    )
    return list(dict.fromkeys(commands))[:_NAMED_USERS_MAX]


def warn_of_falling_names(connectors: Sequence[KnownConnector], channel: str) -> str:
    """Return the warning for connectors that read by position and see the sources' own file names, or "".

    It applies only to a relay that gives other users no rising names.
    """
    exposed = [each for each in connectors if each.is_by_position and not each.sees_rising_names]
    if not exposed:
        return ""
    users = ", ".join(sorted({each.user for each in exposed})[:_NAMED_USERS_MAX])
    commands = ", ".join(f"`{each}`" for each in _list_tables_commands(exposed, channel))
    return (
        f"connectors read by file and position as {users}, with neither --queries-as nor --tables. After a change of "
        "primary their file names may not rise, and they may not find their offsets. Give each a user with one of "
        f"these options{commands and ': '}{commands}"
    )
