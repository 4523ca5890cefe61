"""Keeps three facts among the source's stored variables, so that all members and a restored cluster agree. Pure.

**The part by position** is what the relay received by binlog file and position, before it switched to GTID-based
replication. That part of the binlog may contain transactions without GTIDs, so no GTID set shows whether a replica has
them. The part ends with a GTID in a file in which every transaction has a GTID (see `source.modes`). A replica that has
all GTIDs of the part has therefore read past the part, and only such a replica may use GTID auto-positioning. The
part's GTID set is stored among the source's settings, which are also archived. Each connection to the source passes the
set on to the next connection.

**The restored position** is the GTID position of the backup from which a MariaDB source was restored. That position is
the source's `gtid_slave_pos`, and is in none of its binlog files. MariaDB serves a replica that stands exactly there
from the beginning of the domain, and so does the relay. The position does not count as purged. Otherwise a forgotten
`gtid_slave_pos` would lock out replicas that the source itself serves.

**Secure transport** says where the source's TLS rules out clear text: whether the listeners inherit
`require_secure_transport`.
"""

from collections.abc import Mapping
from enum import StrEnum
from typing import Final

from kingbus.base.pb.command_pb2 import ReceiverSession, SourceConfig
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.binlog.mariadb_gtid import MariadbGtidPosition, split_domain_server_key

PRE_GTID_MODE_GTIDS_KEY: Final = "gtids_by_position"

RESTORED_POSITION_KEY: Final = "restored_position"

SECURE_TRANSPORT_KEY: Final = "require_secure_transport"


def gtids_by_position(source: ReceiverSession | None) -> GtidSet:
    """Return the GTIDs that the relay received while it replicated by binlog position, before it changed to GTID mode.

    The set is empty if the relay never changed its mode.
    """
    return GtidSet.parse(settings_for_next_connection(source).get(PRE_GTID_MODE_GTIDS_KEY, ""))


def settings_for_next_connection(source: ReceiverSession | None) -> dict[str, str]:
    """Return the stored settings that must be carried over when the relay reconnects to the source.

    These are the GTIDs that the relay received by binlog position before it switched to GTID auto-positioning, and the
    position of a restored MariaDB source.
    """
    if source is None:
        return {}
    keys = PRE_GTID_MODE_GTIDS_KEY, RESTORED_POSITION_KEY
    return {key: source.variables[key] for key in keys if key in source.variables}


def all_transactions_have_gtids(source: ReceiverSession | None) -> bool:
    """Return whether every transaction received so far, including over this connection to the source, is known to have
    a GTID.
    """
    return source is None or (source.mode != "position" and not settings_for_next_connection(source))


def build_restored_variable(
    source: ReceiverSession | None, executed: GtidSet, applied: MariadbGtidPosition
) -> dict[str, str]:
    """Return the variable to store for a source whose `gtid_slave_pos` is `applied`.

    A stored GTID is kept if the relay's log (`executed`) begins right after it.
    """
    if not applied.last:
        return {}
    firsts = _first_sequences(executed)
    found = {
        domain: (server, sequence)
        for domain, (server, sequence) in applied.last.items()
        if firsts.get(domain) in {None, sequence + 1}
    }
    found |= position_before_log(source, executed).last
    return {RESTORED_POSITION_KEY: str(MariadbGtidPosition(found))} if found else {}


def position_before_log(source: ReceiverSession | None, executed: GtidSet) -> MariadbGtidPosition:
    """Return the stored GTIDs right after which their domains begin in the relay's log."""
    stored = "" if source is None else source.variables.get(RESTORED_POSITION_KEY, "")
    firsts = _first_sequences(executed) if stored else {}
    return MariadbGtidPosition(
        {
            domain: (server, sequence)
            for domain, (server, sequence) in MariadbGtidPosition.parse(stored).last.items()
            if firsts.get(domain) == sequence + 1
        }
    )


def _first_sequences(executed: GtidSet) -> dict[int, int]:
    firsts: dict[int, int] = {}
    for key, _, first, _ in executed.runs():
        domain = split_domain_server_key(key)[0]
        firsts[domain] = min(first, firsts.get(domain, first))
    return firsts


class SecureTransport(StrEnum):
    OFF = "OFF"
    ON = "ON"
    POSTPONED = "POSTPONED"
    """The source demands TLS, but the listeners go on admitting clear text until no reader uses it."""


def get_secure_transport(source: ReceiverSession | None) -> str:
    """Return the stored `SecureTransport`, or "" if the session's release did not record it."""
    return source.variables.get(SECURE_TRANSPORT_KEY, "") if source is not None else ""


def inherit_secure_transport(
    shown: Mapping[str, str], known: ReceiverSession | None, *, is_same_server: bool
) -> dict[str, str]:
    """Return the setting to store for a source with the variables `shown`, after the session `known`.

    An upgrade or a failover must not lock readers out, so a demand that comes with one of them is postponed.
    """
    before = get_secure_transport(known)
    if shown.get(SECURE_TRANSPORT_KEY) != SecureTransport.ON:
        now = SecureTransport.OFF
    elif known is None or before == SecureTransport.ON or (before == SecureTransport.OFF and is_same_server):
        now = SecureTransport.ON
    else:
        now = SecureTransport.POSTPONED
    return {SECURE_TRANSPORT_KEY: now.value}


def get_tls_source(source: ReceiverSession | None, config: SourceConfig | None) -> str:
    """Return the source's address if the relay has pulled from it over TLS and is still to use TLS, or else ""."""
    if source is None or config is None or config.tls.mode == "disabled":
        return ""
    return source.source_address if source.is_encrypted else ""
