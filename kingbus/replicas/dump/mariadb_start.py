"""Checks a MariaDB replica's position by MariaDB's own rules.

Pure. As in `check_slave_start_position` and `gtid_find_binlog_file` of MariaDB's sql_repl.cc, each
domain is checked separately. A domain that the log does not have at the start is checked when its
first transaction arrives.
"""

from bisect import bisect_left
from collections.abc import Mapping
from dataclasses import dataclass
from functools import partial

from kingbus.binlog.gtid import GtidSet
from kingbus.binlog.mariadb_gtid import SEQUENCE_MAX, Position, is_key, key_of, split_key
from kingbus.binlog.mariadb_order import passed_domains, position_of, without
from kingbus.mysql import errors
from kingbus.mysql.errors import MySQLError
from kingbus.pb.record_pb2 import FileRow
from kingbus.relay.served_rows import ServedState, gtids_of
from kingbus.replicas.dump.request import DumpRequest, PerhapsBehindError, refused
from kingbus.state.gaps import before_files


@dataclass(frozen=True, slots=True, kw_only=True)
class Fit:
    """A position that can be served."""

    file: FileRow
    """The file to start with."""
    unknown_domains: frozenset[int]
    """Domains that the log does not have yet, from another or an earlier source of the replica."""


def fit(position: Position, request: DumpRequest, state: ServedState) -> Fit:
    """Check the position. Raises DumpRefusedError, or PerhapsBehindError if this node may lag."""
    executed, ends, files = state.executed, state.mariadb_position.last, state.files
    target = Position({**_forgotten(state), **position.last})
    # What was given up only excuses a purge. It may hide the order of the rest, and a dump that
    # starts a file too early loses nothing.
    is_late = partial(begins_after, target, state=state, given_up=GtidSet())
    count = bisect_left(files, True, key=is_late)
    if not count and begins_after(target, files[0], state, state.given_up):
        raise refused(errors.mariadb_state_purged())
    file = files[max(count - 1, 0)]
    for domain, (server, sequence) in sorted(position.last.items()):
        key, gtid = key_of(domain, server), f"{domain}-{server}-{sequence}"
        if domain not in ends or executed.contains_gtid(key, "", sequence):
            continue
        if _came_before(key, sequence, file, state):
            raise refused(errors.mariadb_state_purged())
        if executed.overlaps_run(key, "", sequence, SEQUENCE_MAX):
            # The log has later numbers of this server, but not this one.
            if request.strict:
                raise refused(errors.mariadb_missing(gtid))
            continue
        if request.ignores_duplicates and ends[domain][1] < sequence:
            continue  # the replica got it from another source; this log will receive it too
        if _is_past_until(request.until, domain, executed):
            continue
        # Even a number below the log's last one may still come.
        is_below = sequence <= ends[domain][1]
        error = errors.mariadb_diverged(gtid) if is_below else errors.mariadb_not_in_log(gtid)
        extra = GtidSet()
        extra.add(key, "", sequence, sequence)
        raise PerhapsBehindError(error, extra)
    return Fit(
        file=file,
        unknown_domains=frozenset(domain for domain in position.last if domain not in ends),
    )


def begins_after(position: Position, file: FileRow, state: ServedState, given_up: GtidSet) -> bool:
    """Whether a replica at this position needs something from before the file."""
    before = gtids_of(state.previous_gtids(file))
    last = position_of(before, file.fallen)
    passed = passed_domains(position, before, last)
    if passed and given_up:
        rest = passed_domains(position, before.subtract(given_up), without(last, before, given_up))
        # A position that was given up has no place in the rest, and would seem to be past it.
        lost = {
            domain
            for domain, (server, sequence) in position.last.items()
            if given_up.contains_gtid(key_of(domain, server), "", sequence)
        }
        passed &= rest | lost
    return bool(passed)


def _came_before(key: bytes, sequence: int, file: FileRow, state: ServedState) -> bool:
    """Whether a GTID that the log lacks may be from before its start, or from an accepted gap.

    The relay was only told the position there, not the numbers of the domain's other servers.
    """
    listed = gtids_of(file.start.previous_gtids)
    purged = Position.of(state.purged).end_of(key)
    if purged and listed.contains_gtid(key, "", sequence):
        return True
    if state.executed.overlaps_run(key, "", 1, sequence):
        return False
    at_start = Position.of(before_files(state)).end_of(key)
    return sequence < at_start or (purged > 0 and key in state.executed.uuids())


def _forgotten(state: ServedState) -> dict[int, tuple[int, int]]:
    """Domains that the source has deleted, whose purged transactions replicas need not have.

    They are missing in the GTID_LIST of the source's newest file. This cannot be told if the relay
    does not have all of that file, or for a domain with later transactions.
    """
    first, newest = state.files[0], state.files[-1]
    if newest.gaps or newest.cut_position or not newest.start.previous_gtids:
        return {}
    known = Position.of(GtidSet.decode(newest.start.previous_gtids)).last
    ends = state.mariadb_position.last
    return {
        domain: end
        for domain, end in position_of(before_files(state), first.fallen).last.items()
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
