"""Defines the MySQL user lock (GET_LOCK) with which `kingbus source semi-sync off` warns running guards that it is
about to switch semi-sync off at the source.
"""

from typing import Final

SEMI_SYNC_OFF_LOCK_NAME: Final = "kingbus_semi_sync_off"
"""The name of the GET_LOCK lock that `kingbus source semi-sync off` holds at the source to warn the guards."""
GUARD_WARNING_SECONDS: Final = 3.0
"""If `kingbus source semi-sync off` cannot notify the relay, it holds a MySQL user lock on the source for this long
before switching semi-sync off. The guards poll that lock more often, so they notice the change.
"""
RELAY_SILENCE_SECONDS: Final = 12.0
"""How long the relay must fail to answer before the command acts without it. The nodes take a shorter time without a
leader for an election, after which even a guard that has missed the lock would fail over.
"""
IS_LOCK_HELD_QUERY: Final = f"SELECT IS_USED_LOCK('{SEMI_SYNC_OFF_LOCK_NAME}') IS NOT NULL"
