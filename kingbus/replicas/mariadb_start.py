"""Checks a MariaDB replica's position by MariaDB's own rules.

Pure. As in `check_slave_start_position` and `gtid_find_binlog_file` of MariaDB's sql_repl.cc, each
domain is checked separately. A domain that the log does not have at the start is checked when its
first transaction arrives.
"""

from collections.abc import Mapping
from dataclasses import dataclass

from kingbus.binlog.gtid import GtidSet
from kingbus.binlog.mariadb_gtid import Position, is_key, key_of, split_key
from kingbus.mysql import errors
from kingbus.mysql.errors import MySQLError
from kingbus.relay.served_rows import ServedState
from kingbus.replicas.dump_request import DumpRequest, PerhapsBehindError, refused
from kingbus.state.gaps import before_files


@dataclass(frozen=True, slots=True, kw_only=True)
class Fit:
    """A position that can be served."""

    position: Position
    """The part of the position that decides which file to start with."""
    unknown_domains: frozenset[int]
    """Domains that the log does not have yet, from another or an earlier source of the replica."""


def fit(position: Position, request: DumpRequest, state: ServedState) -> Fit:
    """Check the position. Raises DumpRefusedError, or PerhapsBehindError if this node may lag."""
    executed = state.executed
    ends, purged = Position.of(executed).last, Position.of(before_files(state))
    forgotten = _forgotten(state, ends, purged)
    looked_for = Position({**forgotten, **position.last} if forgotten else position.last)
    if not looked_for.covers(purged):
        raise refused(errors.mariadb_state_purged())
    written = {uuid: last for uuid, _, _, last in executed.runs()}
    for domain, (server, sequence) in sorted(position.last.items()):
        if domain not in ends or purged.last.get(domain) == (server, sequence):
            continue
        if executed.contains_gtid(key_of(domain, server), "", sequence):
            continue
        gtid = f"{domain}-{server}-{sequence}"
        if sequence <= written.get(key_of(domain, server), 0):
            # The log has numbers before and after this one, but not this one.
            if request.strict:
                raise refused(errors.mariadb_missing(gtid))
            continue
        if request.ignores_duplicates and ends[domain][1] < sequence:
            continue  # the replica got it from another source; this log will receive it too
        if _is_past_until(request.until, domain, executed):
            continue
        if sequence <= ends[domain][1]:
            raise refused(errors.mariadb_diverged(gtid))
        raise PerhapsBehindError(errors.mariadb_not_in_log(gtid))
    return Fit(
        position=looked_for,
        unknown_domains=frozenset(domain for domain in position.last if domain not in ends),
    )


def _forgotten(
    state: ServedState, ends: Mapping[int, tuple[int, int]], purged: Position
) -> dict[int, tuple[int, int]]:
    """Domains that the source has deleted, whose purged transactions replicas need not have.

    They are missing in the GTID_LIST of the source's newest file. This cannot be told if the relay
    does not have all of that file, or for a domain with later transactions.
    """
    newest = state.files[-1]
    if newest.gaps or newest.cut_position or not newest.start.previous_gtids:
        return {}
    known = Position.of(GtidSet.decode(newest.start.previous_gtids)).last
    return {
        domain: end
        for domain, end in purged.last.items()
        if domain not in known and ends[domain] == end
    }


def _is_past_until(until: Position | None, domain: int, executed: GtidSet) -> bool:
    """Whether the replica wants nothing of this domain, because `until` is before its position."""
    if until is None:
        return False
    if domain not in until.last:
        return True
    server, sequence = until.last[domain]
    return executed.contains_gtid(key_of(domain, server), "", sequence)


def refusal_of_domain(
    domain: int, had: tuple[int, int], ends: Mapping[int, int]
) -> MySQLError | None:
    """Check a domain when its first transaction arrives and the replica already `had` others of it.

    `ends` has the current last number of each server in that domain.
    """
    server, sequence = had
    if ends.get(server, 0) >= sequence:
        return None
    gtid = f"{domain}-{server}-{sequence}"
    if max(ends.values(), default=0) >= sequence:
        return errors.mariadb_diverged(gtid)
    return errors.mariadb_not_in_log(gtid)


def ends_of(domain: int, executed: GtidSet) -> dict[int, int]:
    """The last number of each server in a domain."""
    ends: dict[int, int] = {}
    for uuid, _, _, last in executed.runs():
        if is_key(uuid) and split_key(uuid)[0] == domain:
            ends[split_key(uuid)[1]] = last
    return ends
