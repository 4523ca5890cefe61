"""What MySQL and MariaDB servers report of themselves."""

from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.servers.server_info import SourceInfo

UUID = "50b5308f-e4f4-11f1-a9f2-02fc00000001"
OTHER = "51e89af9-e4f4-11f1-8609-02fc00000001"


def gtids(text):
    return GtidSet.parse(text)


def source_info(**changed):
    values = {
        "address": "db:3306",
        "version": "9.7.4",
        "server_id": 11,
        "server_uuid": UUID,
        "gtid_mode": "ON",
        "has_binlog": True,
        "gtid_executed": gtids(f"{UUID}:1-9"),
        "gtid_purged": gtids(f"{UUID}:1-2"),
        "checksum": "CRC32",
        "clock": 0,
    }
    return SourceInfo(**{**values, **changed})


def mariadb_info(**changed):
    values = {
        "version": "10.11.19-MariaDB-log",
        "server_uuid": "mariadb-server-1",
        "gtid_executed": gtids("0-1-90,0-2-120,5-1-7"),
        "gtid_purged": gtids("0-1-40"),
    }
    return source_info(**{**values, **changed})
