"""Reads and writes a password or token file that bridges a change of its secret.

    the-new-secret
    revision: 1798829488000
    former: the-old-secret

Only the first line is needed, and unknown lines are ignored. A client tries the former secrets where the new one is
refused. A guard reports the revision, which tells `setup apply` that the former secrets can be withdrawn.
"""

import re
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Final, Self

from kingbus.base.files import regular_file_exists
from kingbus.base.inputs.text_files import TextFileError, read_normalized_text_file
from kingbus.base.security.secrets import PASSWORD_FILE_BYTES_MAX, Secret

FORMER_SECRETS_MAX: Final = 16
CLUSTER: Final = "cluster"
"""The place at which a token is used. All nodes have the same accounts."""

_accepted: Final[dict[tuple[Path, str], str]] = {}
"""The secret that has worked last, by file and place. All clients share it, so that none repeats a refused login."""


@dataclass(frozen=True, slots=True, kw_only=True)
class LoginFile:
    newest: str = field(repr=False)
    former: tuple[str, ...] = field(default=(), repr=False)
    revision: int = 0

    @classmethod
    def parse(cls, text: str) -> Self:
        newest, _, rest = text.partition("\n")
        revision = re.search(r"(?m)^revision: ([0-9]{1,18})$", rest)
        found = cls(newest=newest, revision=int(revision[1]) if revision else 0)
        return found.with_former(re.findall(r"(?m)^former: (.*)", rest))

    def with_former(self, secrets: Iterable[str]) -> Self:
        former = [each for each in dict.fromkeys((*self.former, *secrets)) if each not in {"", self.newest}]
        return replace(self, former=tuple(former[:FORMER_SECRETS_MAX]))

    def format(self) -> str:
        revision = [f"revision: {self.revision}"] if self.revision else []
        return "\n".join((self.newest, *revision, *(f"former: {each}" for each in self.former), ""))


class FileSecret(Secret):
    """The secret `first` from the file `path`, which is read again when a login is refused."""

    __slots__ = ("_path",)

    def __init__(self, first: Secret, path: Path) -> None:
        super().__init__(first.reveal())
        self._path = path

    def choose_for(self, place: str) -> Secret:
        return Secret(_accepted.get((self._path, place), self.reveal()))

    def list_alternatives(self, refused: Secret) -> list[Secret]:
        file = read_login_file(self._path)
        return [
            Secret(each) for each in (file.newest, *file.former) if each.strip() not in {"", refused.reveal().strip()}
        ]

    def note_accepted(self, place: str, accepted: Secret) -> None:
        _accepted[self._path, place] = accepted.reveal()


def read_login_file(path: Path | None) -> LoginFile:
    """Read the file as it is now. One that is unreadable, or a pipe, counts as empty."""
    with suppress(TextFileError, OSError):
        if path is not None and regular_file_exists(path):
            return LoginFile.parse(read_normalized_text_file(path, PASSWORD_FILE_BYTES_MAX))
    return LoginFile(newest="")
