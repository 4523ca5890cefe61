"""Compares a server's GTID sets with the relay's. Arithmetic only; `decision` concludes. Pure.

| module | contains |
|---|---|
| `server_sets` | the interface, and what both flavors share |
| `mysql` | MySQL, which reports every transaction that it has |
| `mariadb` | MariaDB, which reports only the last number of each domain and server |
"""

from kingbus.mysql.binlog.mariadb_gtid import MARIADB
from kingbus.mysql.servers.server_info import SourceInfo
from kingbus.relay.source.choice.flavors.mariadb import MariaDBServerGtidSets
from kingbus.relay.source.choice.flavors.mysql import MySQLServerGtidSets
from kingbus.relay.source.choice.flavors.server_sets import ServerGtidSets


def create_server_gtid_comparer(info: SourceInfo) -> ServerGtidSets:
    """Return an object that compares the server's GTID sets with the relay's, using MariaDB's or MySQL's rules
    according to the server's flavor.
    """
    return MariaDBServerGtidSets(info) if info.flavor == MARIADB else MySQLServerGtidSets(info)
