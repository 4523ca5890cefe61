"""The named lock with which `semi-sync off` warns running guards that it is about to switch
semi-sync off at the source.
"""

from typing import Final

SEMI_SYNC_OFF_LOCK_NAME: Final = "kingbus_semi_sync_off"
"""The name of the GET_LOCK lock that `kingbus semi-sync off` holds at the source to warn the
failover guards.
"""
GUARD_WARNING_SECONDS: Final = 3.0
"""How long `semi-sync off` holds the lock before it acts, if it cannot notify the relay. Guards
poll the lock more often than this.
"""
IS_LOCK_HELD_QUERY: Final = f"SELECT IS_USED_LOCK('{SEMI_SYNC_OFF_LOCK_NAME}') IS NOT NULL"
