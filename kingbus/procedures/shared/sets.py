"""Compares GTID sets of either flavor, and shortens them for messages. Pure."""

from typing import Final

from kingbus.binlog.gtid import GtidSet
from kingbus.binlog.mariadb_gtid import MARIADB, Position
from kingbus.servers.facts import Facts
from kingbus.texts import plain

_NAMED_MAX: Final = 500


def gtids_beyond(server: Facts, gtids: GtidSet, had: GtidSet) -> GtidSet:
    """Return the part of `gtids` that is not in `had`. On MariaDB, only the last GTID of each
    domain is compared.
    """
    if server.dialect.flavor != MARIADB:
        return gtids.subtract(had)
    return GtidSet.parse(str(Position.of(gtids).beyond(Position.of(had))))


def short(gtids: GtidSet) -> str:
    return plain(str(gtids), _NAMED_MAX)
