"""The status of restored servers."""

from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.recover.run.target_status import RestoredServerStatus

SOURCE = "aaaaaaaa-0000-0000-0000-000000000001"
OWN = "bbbbbbbb-0000-0000-0000-000000000002"

RESTORED = RestoredServerStatus(
    flavor="mysql",
    version="8.4.6",
    server_id=7,
    server_uuid=OWN,
    executed=GtidSet.parse(f"{SOURCE}:1-6"),
    user_table_count=3,
)
