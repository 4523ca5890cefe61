"""Compares the GTID sets of a server and the relay, and records a history that differs.

Arithmetic only, for both flavors; `decision` draws the conclusions.
"""

from dataclasses import replace
from typing import Final

from kingbus.binlog.gtid import GtidSet
from kingbus.binlog.mariadb_gtid import MARIADB, Position, is_key, key_of, split_key
from kingbus.binlog.mariadb_order import server_ends
from kingbus.pb.command_pb2 import HistoryDiffers, ReceiverSession
from kingbus.problems import Problem
from kingbus.servers.server_info import SourceInfo, SourceMissesError, is_present
from kingbus.state.choice import written_by
from kingbus.texts import unmarked

HISTORY_DIFFERS: Final = "history-differs"
"""The code in `health.table`."""

ENDS_MAX: Final = 12
"""Each needs a separate dump, for which the source reads a file."""

WITHOUT_GTIDS: Final = "has written transactions without GTIDs, which replicas cannot get"
PASSED: Final = "has written other transactions in place of some that the relay has"
EMPTIED: Final = "has empty transactions in place of some that the relay has"
"""Stored records are told apart by these words."""


class HistoryDiffersError(SourceMissesError):
    """The source's history differs from what the relay stored of it; an operator has to decide."""

    def __init__(self, differs: HistoryDiffers) -> None:
        super().__init__(differs.reason, hint=unmarked(remedies(differs)))
        self.differs = differs


def remedies(differs: HistoryDiffers) -> str:
    """What an operator can choose from, with the commands in backticks."""
    if WITHOUT_GTIDS in differs.reason:
        return (
            "Its gtid_mode was not ON. Nothing is pulled from it until you decide. To go on, set "
            "gtid_mode=ON there, purge its binary logs from before, rebuild every replica from it, "
            "and: `kingbus source start`"
        )
    lost = lost_in(differs) or "SET"
    other = (
        "Nothing is pulled from it until you decide. Go on with a server that has what the relay "
        "has, such as a replica of the relay: `kingbus source failover --to HOST:PORT`."
    )
    keep = (
        "Or keep what the source has now, once it has written more than the relay has, and rebuild "
        f"every replica from it: `kingbus source accept-gap {lost}`"
    )
    if is_stray(differs):
        return (
            f"It took over without having received everything. {other} Or see what they changed, "
            f"and leave that on the replicas: `kingbus source give-up {lost}`. {keep}"
        )
    return (
        "An older copy of the source was put back, its binary log was reset, its end was lost, or "
        f"it took over from another source without having received everything. {other} Or, once "
        f"the source has restored all of it unchanged: `kingbus source start`. {keep}"
    )


def problem_of(differs: HistoryDiffers) -> Problem:
    """The difference as `status` shows it."""
    return Problem(
        code=HISTORY_DIFFERS,
        subject=differs.source_address,
        text=differs.reason,
        action=remedies(differs),
    )


def is_stray(differs: HistoryDiffers) -> bool:
    """Whether the server merely lacks these transactions, and has no others under their GTIDs."""
    lacks = PASSED in differs.reason or EMPTIED in differs.reason
    return lacks and not written_by(differs.source_uuid, lost_in(differs))


def lost_in(differs: HistoryDiffers) -> GtidSet:
    """The GTIDs of the lost transactions; empty if they had none."""
    return GtidSet.decode(differs.lost) if differs.lost else GtidSet()


def differing(info: SourceInfo, reason: str, lost: GtidSet) -> HistoryDiffers:
    """The record of the difference for the log."""
    return HistoryDiffers(
        source_uuid=info.server_uuid.lower(),
        source_address=info.address,
        reason=f"{info.address} {reason}"[:1000],
        lost=lost.encode() if lost else b"",
    )


# What only one of them has ----------------------------------------------------------------------


def with_applied(info: SourceInfo, executed: GtidSet, known: ReceiverSession | None) -> SourceInfo:
    """Count what MariaDB has replicated without logging it as executed and purged, like MySQL.

    That is so after a restore, and with log_slave_updates=OFF. Such a server serves a replica that
    is exactly at its gtid_slave_pos. Only the relay's domains count, since others may be deleted.
    """
    is_source = is_present(info, known)
    is_reset = is_source and not info.gtid_executed and bool(own_of(info, executed))
    if info.is_galera or is_reset:
        return info
    domains, found = Position.of(executed).last, GtidSet()
    for domain, (server, last) in info.applied.last.items():
        gtid = key_of(domain, server), "", last
        is_relayed = executed.contains_gtid(*gtid) if is_source else domain in domains
        if is_relayed and not info.gtid_executed.contains_gtid(*gtid):
            found.add(gtid[0], "", 1, last)
    if not found:
        return info
    return replace(
        info,
        gtid_executed=info.gtid_executed.union(found),
        gtid_purged=info.gtid_purged.union(found),
    )


def purged_gap(
    info: SourceInfo,
    executed: GtidSet,
    before_start: GtidSet | None = None,
    needed: GtidSet | None = None,
) -> GtidSet:
    """What the source has purged and `executed` does not contain.

    MariaDB only tells the last purged GTID of each domain. The relay is past it if it has it, or if
    it came `before_start`. Otherwise it is missing if its number is above the relay's, or if it is
    next for a server that still writes there; the source itself refuses a dump in any other case.
    The relay's number is that of `needed`, which lacks what was given up.
    """
    if info.flavor != MARIADB:
        return info.gtid_purged.subtract(executed)
    highest = Position.of(executed if needed is None else needed)
    ends, missing = server_ends(executed), GtidSet()
    for key, tag, _, last in info.gtid_purged.runs():
        is_past = before_start is not None and before_start.contains_gtid(key, tag, last)
        domain, server = split_key(key)
        is_writer = info.position.last.get(domain, (None, 0))[0] == server
        is_next = is_writer and 0 < ends.get(key, 0) < last
        if not is_past and (last > highest.end_of(key) or is_next):
            missing.add(key, tag, 1, last)
    return missing.subtract(executed)


def committing(info: SourceInfo, known: ReceiverSession | None) -> GtidSet:
    """What a server is committing and will not roll back; `known` is the relay's source so far.

    With AFTER_SYNC a source does not count a transaction as executed before a replica has
    acknowledged it. Only for that source and for a member of a group, which has agreed on it, is it
    certain all the same. So is what another semi-sync primary has written itself: the relay can
    only have that from its binary log, through one of its replicas.
    """
    is_member = info.group is not None and bool(info.group.role)
    may_wait = info.has_semi_sync and not info.read_only
    own = own_of(info, info.gtid_owned) if may_wait else GtidSet()
    return info.gtid_owned if is_present(info, known) or is_member else own


def lacking(
    info: SourceInfo,
    executed: GtidSet,
    known: ReceiverSession | None,
    position: Position | None = None,
) -> GtidSet:
    """What the relay has and a server lacks; `known` is the relay's source so far.

    A MariaDB source checks its replicas the same way: their position must be in its binary log,
    except for domains that it does not know (deleted, or of another source), which it compares if
    they appear again. A server that has none of the domains is not a source of this log.
    `position` is the relay's, where that may not be the highest of `executed`.
    """
    if info.flavor != MARIADB:
        return executed.subtract(info.gtid_executed).subtract(committing(info, known))
    source, had = info.gtid_executed, (position or Position.of(executed)).last
    shared = Position.of(source).last.keys() & had.keys()
    behind = {
        domain
        for domain, (server, sequence) in had.items()
        if not source.contains_gtid(key_of(domain, server), "", sequence)
        and (domain in shared or not shared)
    }
    left = executed.subtract(source)
    return left.only({key for key in left.uuids() if split_key(key)[0] in behind})


def skipped(info: SourceInfo, executed: GtidSet) -> GtidSet:
    """What a MariaDB server lacks although it may have all that came later, such as a write at a
    replica from which the relay pulled.

    A server that was restored does not list those that wrote before, so of an unlisted one only
    numbers count that another server has used too: the two wrote side by side.
    """
    listed, purged, found = info.gtid_executed.uuids(), Position.of(info.gtid_purged), GtidSet()
    domains, keys = Position.of(info.gtid_executed).last, executed_keys(executed)
    for key in keys:
        domain = split_key(key)[0]
        left = executed.only({key}).subtract(info.gtid_executed)
        if domain not in domains or not left:
            continue
        if key not in listed:
            others = GtidSet()
            for each in keys - {key}:
                if split_key(each)[0] == domain:
                    for _, _, first, last in executed.only({each}).runs():
                        if last > purged.end_of(key):
                            others.add(key, "", max(first, purged.end_of(key) + 1), last)
            if not left.intersect(others):
                continue
        found.update(left)
    return found


def never_received(info: SourceInfo, executed: GtidSet) -> GtidSet:
    """What a source has and the relay lacks.

    MariaDB only reports the last number of each server. Numbers in between may belong to other
    servers, so only those after the last received one are missing.
    """
    left = info.gtid_executed.subtract(executed)
    if info.flavor != MARIADB:
        return left
    ends: dict[bytes, int] = {}
    for key, _, _, last in executed.runs():
        ends[key] = max(last, ends.get(key, 0))
    found = GtidSet()
    for key, tag, first, last in left.runs():
        if last > ends.get(key, 0):
            found.add(key, tag, first, last)
    return found


def own_of(info: SourceInfo, gtids: GtidSet) -> GtidSet:
    """The transactions of a set that have the GTIDs under which this server writes."""
    found = written_by(info.server_uuid, gtids)
    return found.union(written_by(info.group_name, gtids)) if info.group_name else found


def has_written(info: SourceInfo, executed: GtidSet) -> GtidSet:
    """What a server has written, or is committing, that the relay lacks."""
    waiting = info.gtid_owned.subtract(executed)
    return own_of(info, never_received(info, executed).union(waiting))


# What a server can never get --------------------------------------------------------------------


def lost_by(
    info: SourceInfo,
    executed: GtidSet,
    known: ReceiverSession | None,
    position: Position | None = None,
) -> GtidSet:
    """Transactions that a source lacks and can never get.

    That is what the current source wrote itself, by the GTIDs, and no longer has. Another server
    with such a gap may be a replica that is still filling it, and the relay does not pull from it
    before that; of MariaDB see `_passed`. A server without any GTID was just reset, and its
    gtid_purged may still be set. A Galera node may lag another node that wrote under the same
    server id. `position` is as for `lacking`.
    """
    if not info.gtid_executed or info.is_galera:
        return GtidSet()
    lost = GtidSet()
    if info.flavor == MARIADB and info.replication != "running":
        lost = _passed(info, executed, position or Position.of(executed))
    if is_present(info, known):
        own = _written_by(info, executed).subtract(info.gtid_executed)
        lost = lost.union(own.subtract(info.gtid_owned))
    return lost


def _passed(info: SourceInfo, executed: GtidSet, position: Position) -> GtidSet:
    """What a MariaDB server lacks of a domain in which it is past these numbers.

    It became the source without having received everything, and has written other transactions
    since.
    """
    now, found = position_at(info), GtidSet()
    for domain, (server, last) in position.last.items():
        key = key_of(domain, server)
        if now.end_of(key) < last or info.gtid_executed.contains_gtid(key, "", last):
            continue
        keys = {each for each in executed_keys(executed) if split_key(each)[0] == domain}
        had = executed.only(keys)
        common = Position.of(had.intersect(info.gtid_executed)).end_of(key)
        for each, _, first, end in had.subtract(info.gtid_executed).runs():
            # A server that was restored from a backup does not list those that wrote before.
            begin = first if each in info.gtid_executed.uuids() else max(first, common + 1)
            if begin <= end:
                found.add(each, "", begin, end)
        found.add(key, "", last, last)
    return found


def record_of_loss(
    info: SourceInfo, lost: GtidSet, known: ReceiverSession | None
) -> HistoryDiffers:
    """The record of lost transactions."""
    if is_present(info, known):
        return differing(
            info, f"no longer has transactions that the relay received from it: {lost}", lost
        )
    return differing(info, f"{PASSED}: {lost}", lost)


def _written_by(info: SourceInfo, executed: GtidSet) -> GtidSet:
    """The transactions in a set that this server wrote itself, by their GTIDs."""
    if info.flavor != MARIADB:
        return written_by(info.server_uuid, executed)
    # A domain that the source does not know was deleted there, which loses nothing.
    domains = Position.of(info.gtid_executed).last
    return executed.only(
        {
            key
            for key in executed_keys(executed)
            if split_key(key)[1] == info.server_id and split_key(key)[0] in domains
        }
    )


def own_ends(info: SourceInfo, executed: GtidSet) -> list[tuple[bytes, str, int]]:
    """The last transactions that this server wrote itself: one for each tag or MariaDB domain."""
    ends = {(uuid, tag): last for uuid, tag, _, last in _written_by(info, executed).runs()}
    return [(uuid, tag, last) for (uuid, tag), last in ends.items()][:ENDS_MAX]


def executed_keys(gtids: GtidSet) -> set[bytes]:
    """The key of domain and server in a set of MariaDB GTIDs."""
    return {uuid for uuid, *_ in gtids.runs() if is_key(uuid)}


def has_in_files(gtid: tuple[bytes, str, int], info: SourceInfo) -> bool:
    """Whether a server has a transaction with this GTID and has not purged it."""
    if info.flavor == MARIADB:
        key, _, number = gtid
        purged_end = Position.of(info.gtid_purged).end_of(key)
        # Where numbers have fallen, those of the server that wrote last came after the others.
        domain, server = split_key(key)
        last_server, last = position_at(info).last.get(domain, (None, 0))
        is_kept = number > purged_end or (server == last_server and last < purged_end)
        is_there = is_kept and info.gtid_executed.contains_gtid(*gtid)
    else:
        # What it is committing is in the binary log for certain only while it waits for semi-sync.
        waits = info.has_semi_sync and info.semi_sync and info.gtid_owned.contains_gtid(*gtid)
        is_there = waits or info.gtid_executed.contains_gtid(*gtid)
    return is_there and not info.gtid_purged.contains_gtid(*gtid)


def position_at(info: SourceInfo) -> Position:
    """Where a MariaDB server's binary log ends in each domain."""
    return info.position if info.position.last else Position.of(info.gtid_executed)


def gap_behind(info: SourceInfo, executed: GtidSet) -> GtidSet:
    """What a differing source has written after everything that the relay ever sent out.

    Once that counts as purged, a replica with the old rows lacks it and is refused, while a rebuilt
    replica has it. Empty while the source lacks anything that the relay has, because then the two
    kinds of replicas cannot be told apart.
    """
    if info.flavor != MARIADB:
        is_past = info.gtid_executed.contains(executed)
        return info.gtid_executed.subtract(executed) if is_past else GtidSet()
    had, now = Position.of(executed), Position.of(info.gtid_executed)
    found = GtidSet()
    if now.covers(had):
        for domain, (server, last) in now.beyond(had).last.items():
            key = key_of(domain, server)
            found.add(key, "", had.end_of(key) + 1, last)
    return found


def ends_of(lost: GtidSet) -> list[tuple[bytes, str, int]]:
    """The lost transactions to compare: first and last of each gap, and the one before it."""
    found = []
    for uuid, tag, first, last in lost.runs():
        found += [(uuid, tag, each) for each in sorted({first - 1, first, last}) if each]
    return found[:ENDS_MAX]
