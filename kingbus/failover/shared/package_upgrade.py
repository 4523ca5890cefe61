"""Recognizes `mariadb-upgrade`, which Debian runs in the background at a server's first start with a new release.

A fence would end that program half way, because it writes as an administrator. Shortly before its end, the program
sets `event_scheduler` back to its value at the server's start.
"""

import time
from typing import Final

from kingbus.mysql.servers.server import AdminServerConnection

_SAMPLES: Final = 8
_SAMPLE_PAUSE_SECONDS: Final = 0.04
_UPGRADE_SESSIONS_SQL: Final = (
    "SELECT 1 FROM information_schema.processlist WHERE command = 'Query' AND id <> CONNECTION_ID()"
    " AND (db IN ('mysql', 'sys') AND info RLIKE '^[[:space:]]*(ALTER|CREATE|DROP)[[:space:]]'"
    " OR info RLIKE '^(CHECK TABLE .* FOR UPGRADE|REPAIR NO_WRITE_TO_BINLOG )')"
)
_EVENT_TABLE_AGE_SQL: Final = (
    "SELECT TIMESTAMPDIFF(SECOND, create_time, NOW()) FROM information_schema.tables"
    " WHERE table_schema = 'mysql' AND table_name = 'event'"
)


def is_running(server: AdminServerConnection) -> bool:
    """Look for the program's statements a few times, because it keeps no session open between its phases."""
    for _ in range(_SAMPLES if server.get_sql_dialect().is_mariadb else 0):
        if server.rows(_UPGRADE_SESSIONS_SQL):
            return True
        time.sleep(_SAMPLE_PAUSE_SECONDS)
    return False


def has_reset_scheduler(server: AdminServerConnection, *, within_seconds: float) -> bool:
    """Judge by the table of events, which the program rebuilds just before, and ordinary operation never does."""
    return any(age is not None and int(age) <= within_seconds for (age,) in server.rows(_EVENT_TABLE_AGE_SQL))
