"""Abbreviates GTID sets for messages. This module does no I/O."""

from typing import Final

from kingbus.base.texts import escape_and_truncate
from kingbus.mysql.binlog.gtid import GtidSet

_GTID_TEXT_CHARS_MAX: Final = 500


def abbreviate_gtid_set(gtids: GtidSet) -> str:
    return escape_and_truncate(str(gtids), _GTID_TEXT_CHARS_MAX)
