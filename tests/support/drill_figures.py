"""Counts how often an undo or a recovery refuses, or warns of a right result. Pure."""

import re
from collections import Counter
from collections.abc import Sequence

_REFUSED = "refused although well defined, with full metadata and no data migration (goal 5 %)"
_PLAIN = "well defined, with full metadata and no data migration"
_WARNED, _RIGHT = "right results with a warning (goal 10 %)", "right results"
SHARES = (_REFUSED, _PLAIN), (_WARNED, _RIGHT)
_KINDS = {
    "filled or rewritten": "a backfill",
    "older row": "writes to a changed column",
    "many rows": "a bulk update",
    "since the mistake": "a schema change",
    "has no key": "a table without a key",
    "trigger": "triggers",
    "names only the position": "a backup without GTIDs",
    "as if what was left out": "dependent transactions",
    "met other rows": "doubtful transactions",
}
"""The kinds of warnings by their words; the first that fits."""


def figures(*, is_plain: bool, is_refused: bool, is_right: bool, warnings: Sequence[str]) -> Counter[str]:
    """Count one seed. A plain one is well defined, and has full metadata and no data migration."""
    counts = Counter({_PLAIN: int(is_plain), _REFUSED: int(is_plain and is_refused)})
    if is_right:
        counts.update({_RIGHT: 1, _WARNED: int(bool(warnings))})
        counts.update({f"right, but warned of {_kind_of(each)}" for each in warnings})
    return counts


def _kind_of(warning: str) -> str:
    first_words = " ".join(re.findall(r"(?<!\S)[a-z]+(?!\S)", warning)[:8])
    return next((kind for words, kind in _KINDS.items() if words in warning), f"'{first_words}'")
