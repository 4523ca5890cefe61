"""Lets a replica that receives only some tables (`--tables`) also receive the changelog table of gh-ost, the online
schema change tool.

While gh-ost alters a table `T`, it writes heartbeats to `_T_ghc`, and reads that table on a replica to measure lag. The
table holds only times and progress, so it reveals no application data.

Only replicas get this table. Change-data-capture clients do not need ten heartbeats a second, and a server that is
recovering selected tables lacks the table if its backup was made during the migration. The checkpoint table `_T_ghk` is
never sent, because gh-ost reads it only at the source.
"""

import re
from typing import Final

from kingbus.base.inputs.table_patterns import TablePatterns, is_schema_change_copy

_GHOST_CHANGELOG_PATTERN: Final = re.compile(r"_(.+)_ghc", re.DOTALL)


class PatternsWithGhostChangelogs(TablePatterns):
    """Table name patterns that, for each matching table `T`, also match `_T_ghc`, the changelog table that gh-ost
    creates while it alters `T`.
    """

    __slots__ = ()

    def matches(self, db: str, table: str) -> bool:
        """Return whether the table matches the patterns, or is gh-ost's changelog table (`_T_ghc`) for a table `T` that
        matches.
        """
        if super().matches(db, table):
            return True
        changelog = _GHOST_CHANGELOG_PATTERN.fullmatch(table)
        # Do not match a gh-ost changelog table (`_T_ghc`) that a `!` pattern in the user's `--tables` list explicitly
        # excludes.
        if changelog is None or self.is_blocked_by_exclusion(db, table):
            return False
        return super().matches(db, changelog[1]) and not is_schema_change_copy(changelog[1])
