"""Advises on a replica that has logged transactions of its own, such as the load of its dump. No I/O.

GTIDs cannot tell such a load from a write that changed the data. So the rows are compared first, and the GTIDs are
forgotten only afterwards. Whoever stops half way is refused again.
"""

from collections.abc import Sequence
from typing import Final

from kingbus.base.texts import quote_shell_word
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.binlog.mariadb_gtid import MariadbGtidPosition
from kingbus.mysql.servers.dialect import quoted
from kingbus.mysql.servers.facts import DatabaseServerFacts
from kingbus.relay.state.choice import select_gtids_written_by

ER_GTID_STRICT_OUT_OF_ORDER: Final = 1950
"""MariaDB's applier stops with this error if the replica's own sequence numbers are ahead of the primary's."""


def is_own_work(facts: DatabaseServerFacts, errant: GtidSet) -> bool:
    return bool(errant) and select_gtids_written_by(facts.uuid, errant) == errant


def is_ahead(errant: GtidSet, applied: GtidSet) -> bool:
    """Tell whether a MariaDB replica's own sequence numbers are above those that it has applied."""
    return bool(
        MariadbGtidPosition.from_gtid_set(errant).domains_ahead_of(MariadbGtidPosition.from_gtid_set(applied)).last
    )


def advise(
    facts: DatabaseServerFacts,
    errant: GtidSet,
    *,
    primary: str,
    primary_gtids: GtidSet,
    login: str,
    is_blocked_by_strict_mode: bool,
    attach: str = "",
) -> str:
    """Word the steps after which a replica with equal rows may be a candidate.

    `login` has the options such as --as. `attach` is a command that the server needs in order to catch up.
    """
    dialect, steps = facts.dialect, []
    before = ["SET GLOBAL gtid_strict_mode = OFF"] if is_blocked_by_strict_mode else []
    if not attach and (before or not any(link.is_running for link in facts.links)):
        before += _for_channels(facts, dialect.start)
    if dumped := _find_unrecorded_dump(facts, primary_gtids):
        before += (
            [f"SET GLOBAL gtid_purged = {quoted(f'+{dumped}')}"]
            if dialect.version >= (8,)
            else _reset_mysql(facts, f"CONCAT(@@GLOBAL.gtid_executed, {quoted(f',{dumped}')})")
        )
    if before:
        steps.append(f"Run at the replica: {_format(before)}")
    if attach:
        steps.append(f"Let it catch up: `{attach}`")
    verify = f"kingbus instance verify {quote_shell_word(facts.address)} --against {quote_shell_word(primary)}"
    steps.append(f"Compare the rows: `{verify} --no-cluster {login}`")
    if dialect.is_mariadb:
        # Without the state, a promotion before the next transaction would number its commits from 1.
        # The server hangs if that statement reads gtid_slave_pos itself.
        sql = ["SET @kept = @@GLOBAL.gtid_slave_pos", "RESET MASTER", "SET GLOBAL gtid_binlog_state = @kept"]
        reset = _while_stopped(facts, sql)
        reset += ["SET GLOBAL gtid_strict_mode = ON"] if is_blocked_by_strict_mode else []
    else:
        reset = _reset_mysql(facts, f"GTID_SUBTRACT(@@GLOBAL.gtid_executed, {quoted(str(errant))})")
    steps.append(
        "Only if all tables are equal, any listed difference in triggers, routines or other objects is intended, and "
        f"nothing reads the replica's binary log, delete that log, in one session at the replica: {_format(reset)}"
    )
    numbered = " ".join(f"({number}) {step}." for number, step in enumerate([*steps, "Repeat this command"], 1))
    return (
        f"a replica that has only logged the load of its dump needs no new copy. {numbered} "
        "If tables differ, rebuild the replica, and load the dump with sql_log_bin = 0"
    )


def _find_unrecorded_dump(facts: DatabaseServerFacts, primary_gtids: GtidSet) -> GtidSet:
    """Find the GTIDs before a MySQL replica's first, which a dump with --set-gtid-purged=OFF has left out."""
    found = GtidSet()
    if facts.dialect.is_mariadb or not facts.links or any(link.is_by_gtid for link in facts.links):
        return found
    lacked = [(key, tag, last) for key, tag, first, last in primary_gtids.subtract(facts.executed).runs() if first == 1]
    # Otherwise these transactions may still be on their way.
    is_idle = all(link.receives == "Yes" and link.applies and not link.has_backlog for link in facts.links)
    if is_idle or any(facts.executed.contains_gtid(key, tag, last + 1) for key, tag, last in lacked):
        for key, tag, last in lacked:
            found.add(key, tag, 1, last)
    return found


def _reset_mysql(facts: DatabaseServerFacts, kept: str) -> list[str]:
    reset = facts.dialect.reset_binary_logs_statement
    return _while_stopped(facts, [f"SET @kept = {kept}", "SELECT @kept", reset, "SET GLOBAL gtid_purged = @kept"])


def _while_stopped(facts: DatabaseServerFacts, sql: Sequence[str]) -> list[str]:
    return [
        *_for_channels(facts, facts.dialect.stop_replica_statement),
        *sql,
        *_for_channels(facts, facts.dialect.start),
    ]


def _for_channels(facts: DatabaseServerFacts, verb: str) -> list[str]:
    """Address the channels that are in use, so that a stopped leftover stays stopped."""
    if not any(link.name for link in facts.links):
        return [verb]
    used = [link for link in facts.links if not link.is_stopped] or facts.links
    return [facts.dialect.statement_for_channel(verb, link.name) for link in used]


def _format(sql: Sequence[str]) -> str:
    return f"`{'; '.join(sql)};`"
