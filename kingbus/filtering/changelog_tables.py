"""Adds gh-ost's changelog table to the tables that a filtered replica gets.

While gh-ost alters the table `T`, it writes heartbeats to `_T_ghc`, and reads a replica's lag from
that table on the replica. The table holds times and gh-ost's progress, but no row of any table.

Only replicas get it. A connector has no use for ten heartbeats a second, and the server of a
partial recovery lacks the table if its backup was made during the migration. Nobody gets the
checkpoints in `_T_ghk`, which gh-ost reads only at the source.
"""

import re
from typing import Final

from kingbus.inputs.table_patterns import TablePatterns, is_schema_change_copy

_GHOST_CHANGELOG_PATTERN: Final = re.compile(r"_(.+)_ghc", re.DOTALL)


class PatternsWithGhostChangelogs(TablePatterns):
    """Table patterns that also match gh-ost's changelog table of each table that they name."""

    __slots__ = ()

    def matches(self, db: str, table: str) -> bool:
        """Return whether the table matches the patterns, or is gh-ost's changelog table (`_T_ghc`)
        for a table `T` that matches.
        """
        if super().matches(db, table):
            return True
        changelog = _GHOST_CHANGELOG_PATTERN.fullmatch(table)
        # Never add a changelog table that the user's patterns explicitly exclude.
        if changelog is None or self.is_blocked_by_exclusion(db, table):
            return False
        return super().matches(db, changelog[1]) and not is_schema_change_copy(changelog[1])
