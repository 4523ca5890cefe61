"""The sign by which `semi-sync off` tells running guards at the source that it is about to act."""

from typing import Final

LOCK: Final = "kingbus_semi_sync_off"
"""The named lock that the command holds at the source."""
NOTICE_SECONDS: Final = 3.0
"""How long the command holds the lock first if it cannot tell the relay. Guards look more often."""
IS_GIVEN: Final = f"SELECT IS_USED_LOCK('{LOCK}') IS NOT NULL"
