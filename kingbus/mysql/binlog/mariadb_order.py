"""Works out MariaDB GTID positions in a binlog whose sequence numbers are out of order.

A domain's position is its last GTID in the binlog, which normally has the highest sequence number. Without
`gtid_strict_mode`, however, `0-2-5` may follow `0-1-9`, and the GTID set alone no longer shows the position. The last
GTIDs of such domains are therefore stored as text beside the set, under the name `fallen`. That text is empty while the
numbers rise.

The rules are those of MariaDB's rpl_gtid.cc and sql_repl.cc.
"""

from collections.abc import Iterable

from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.binlog.mariadb_gtid import (
    GtidRangeTuple,
    MariadbGtidPosition,
    is_mariadb_domain_server_key,
    make_domain_server_key,
    split_domain_server_key,
)


def last_sequence_by_server(gtids: GtidSet) -> dict[bytes, int]:
    """Return the highest sequence number for each MariaDB (domain, server id) pair in a GTID set, keyed by the pair's
    packed 16-byte form.
    """
    if not any(map(is_mariadb_domain_server_key, gtids.uuids())):
        # Return early for a MySQL GTID set: it has no MariaDB domains, and looping over its possibly very many
        # intervals would waste time.
        return {}
    return {key: last for key, _, _, last in gtids.runs() if is_mariadb_domain_server_key(key)}


def mariadb_position_at_end(gtids: GtidSet, fallen: str) -> MariadbGtidPosition:
    """Return the MariaDB GTID position (the last GTID of each domain) at the end of a binlog that contains `gtids`.

    The last GTID normally has the domain's highest sequence number. `fallen` lists the exceptions: the last GTIDs of
    the domains whose transactions were logged out of order.
    """
    highest = MariadbGtidPosition.from_gtid_set(gtids)
    return MariadbGtidPosition({**highest.last, **MariadbGtidPosition.parse(fallen).last}) if fallen else highest


def _servers_above_position(gtids: GtidSet, position: MariadbGtidPosition) -> set[bytes]:
    """Return the (domain, server id) keys in `gtids` whose last sequence number is at or above that of the domain's
    GTID in `position`, leaving out the position's own server.

    Such servers exist only if MariaDB's sequence numbers are out of order.
    """
    found = set()
    for key, end in last_sequence_by_server(gtids).items():
        domain, server = split_domain_server_key(key)
        last = position.last.get(domain)
        if last is not None and last[0] != server and last[1] <= end:
            found.add(key)
    return found


def format_out_of_order_domains(gtids: GtidSet, position: MariadbGtidPosition) -> str:
    """Format the GTIDs of a MariaDB position that are out of order, which means that another server in `gtids` has an
    equal or higher sequence number in the same domain. Return "" if there are none.
    """
    domains = {split_domain_server_key(key)[0] for key in _servers_above_position(gtids, position)}
    return str(MariadbGtidPosition({domain: position.last[domain] for domain in domains}))


def update_out_of_order_domains(gtids: GtidSet, fallen: str, runs: Iterable[GtidRangeTuple]) -> str:
    """Return the new value of `fallen` after the MariaDB transactions `runs` were appended to the binlog. `fallen`
    lists the last GTID of each domain in which that GTID does not have the highest sequence number. `runs` must be in
    binlog order, and `gtids` must already include them.
    """
    return format_out_of_order_domains(gtids, MariadbGtidPosition.parse(fallen).after(runs))


def trim_set_to_position(gtids: GtidSet, position: MariadbGtidPosition) -> GtidSet:
    """Remove from a MariaDB GTID set the other servers whose sequence numbers reach or exceed `position` in their
    domain.

    The highest GTID of each domain in the result is then `position`, which is all that a replica reports to its source.
    """
    above = _servers_above_position(gtids, position)
    return gtids.filter_by_uuids(gtids.uuids() - above) if above else gtids


def rewind_before_lost_gtids(position: MariadbGtidPosition, gtids: GtidSet, given_up: GtidSet) -> MariadbGtidPosition:
    """Move a MariaDB GTID position back to before the transactions that an operator declared lost
    (`kingbus source give-up`).

    An affected domain gets the highest remaining GTID of `gtids`. If its sequence numbers were out of order, that GTID
    may be too early; the source then repeats a transaction, which stops replication.
    """
    if not given_up:
        return position
    rest = MariadbGtidPosition.from_gtid_set(gtids.subtract(given_up)).last
    last = {
        domain: rest[domain] if given_up.contains_gtid(make_domain_server_key(domain, end[0]), "", end[1]) else end
        for domain, end in position.last.items()
        if domain in rest
    }
    return MariadbGtidPosition(last)


def format_gtid_binlog_state(gtids: GtidSet, position: MariadbGtidPosition) -> str:
    """Format a GTID set as MariaDB's `@@gtid_binlog_state`: the last GTID of each domain and server. Within each
    domain, the most recent GTID (given by `position`) comes last.
    """
    ends = [(*split_domain_server_key(key), end) for key, end in last_sequence_by_server(gtids).items()]
    ends.sort(key=lambda each: (each[0], position.last.get(each[0]) == each[1:]))
    return ",".join(f"{domain}-{server}-{end}" for domain, server, end in ends)


def parse_gtid_binlog_state(text: str) -> MariadbGtidPosition:
    """Parse MariaDB's `@@gtid_binlog_state`, and return the last listed GTID of each domain as a GTID position. Raises
    MalformedGtidPositionError.
    """
    parts = (MariadbGtidPosition.parse(each).last for each in text.split(","))
    return MariadbGtidPosition({domain: end for part in parts for domain, end in part.items()})


def domains_past_position(position: MariadbGtidPosition, gtids: GtidSet, last: MariadbGtidPosition) -> set[int]:
    """Return the MariaDB domains in which a binlog has transactions after the GTID position `position`.

    The binlog has the GTID set `gtids` and ends at the position `last`. If the result is not empty, a replica at
    `position` still needs this binlog and cannot start with the next file.
    """
    ends = last_sequence_by_server(gtids)
    found = set()
    for domain, end in last.last.items():
        had = position.last.get(domain)
        if had is None or (had != end and had[1] <= ends.get(make_domain_server_key(domain, had[0]), 0)):
            found.add(domain)
    return found
