"""Renames savepoints, whose names are the text of any application. A name does not get longer."""

import hashlib
import re
import unicodedata
from typing import Final

import numpy as np

from kingbus.filtering.outbox import UnfilterableError

NAMES_MAX: Final = 100_000
_HASH_CHARACTERS: Final = 12
_STATEMENT: Final = re.compile(rb"""(SAVEPOINT|ROLLBACK TO) ([`"]?)(.*)\2""", re.DOTALL)


class Savepoints:
    """Those of one transaction. Long names are hashed, and short ones numbered."""

    def __init__(self) -> None:
        self._numbers: dict[str, int] = {}

    def renamed(self, text: bytes) -> bytes | None:
        """The statement with another name; None if it is not about a savepoint."""
        found = _STATEMENT.fullmatch(text)
        if found is None:
            return None
        verb, quote, name = found.groups()
        # Servers compare these names without regard to case and accents.
        letters = unicodedata.normalize(
            "NFD", name.replace(2 * quote, quote).decode(errors="replace")
        )
        key = "".join(each.upper()[0] for each in letters if not unicodedata.combining(each))
        if len(key) >= _HASH_CHARACTERS:
            alias = hashlib.sha256(key.encode()).hexdigest()[: min(len(key), 32)]
        else:
            alias = np.base_repr(self._numbers.setdefault(key, len(self._numbers)), 36)
            if len(self._numbers) > NAMES_MAX:
                raise UnfilterableError(f"it has more than {NAMES_MAX} savepoints")
        return b"%b `%b`" % (verb, alias.encode())
