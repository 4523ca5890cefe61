"""Defines `Subject`, the thing that a finding is about."""

from enum import Enum, auto
from typing import Final, NamedTuple, Self

_OF_CHANNEL: Final = " of channel "


class SubjectKind(Enum):
    MEMBER = auto()
    SEVERAL = auto()
    """Subjects with the same problem, merged for display."""
    NODE = auto()
    """A node of which only the admin URL is known."""
    CLUSTER = auto()
    ARCHIVE = auto()
    SOURCE = auto()
    SERVER = auto()
    """A recorded database server that is not the source."""
    REPLICA = auto()
    REPLICAS = auto()
    PROXIES = auto()
    USER = auto()


_WORDS: Final = {each: each.name.lower() for each in SubjectKind} | {SubjectKind.MEMBER: "", SubjectKind.SEVERAL: ""}
_KINDS: Final = {word: kind for kind, word in _WORDS.items() if word}


class Subject(NamedTuple):
    """Its text, such as `source db1:3306 of channel eu`, is in JSON output and in the journal, and must not change."""

    kind: SubjectKind
    name: str = ""
    channel: str = ""

    def __str__(self) -> str:
        return " ".join(filter(None, (_WORDS[self.kind], self.name))) + self._suffix

    @property
    def full_name(self) -> str:
        """The name with the channel, but without the kind."""
        return self.name + self._suffix

    @property
    def _suffix(self) -> str:
        return self.channel and _OF_CHANNEL + self.channel

    @classmethod
    def from_journal(cls, stored: str) -> Self:
        named, _, channel = stored.partition(_OF_CHANNEL)
        word, _, name = named.partition(" ")
        return cls(_KINDS[word], name, channel) if word in _KINDS else cls(SubjectKind.MEMBER, stored)


CLUSTER_SUBJECT: Final = Subject(SubjectKind.CLUSTER)
ARCHIVE_SUBJECT: Final = Subject(SubjectKind.ARCHIVE)
