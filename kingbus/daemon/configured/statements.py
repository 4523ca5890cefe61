"""Decides when a change of the members' files counts for the cluster. No I/O.

The files make a *statement* about each *subject*, such as `users.cdc`. The log has a *note* of what they last said. A
statement counts once a majority of the voters makes it and it differs from the note. So a file that has not changed
undoes no command or failover, and a member with an older file is outvoted.

A *history* tells a rollback of the files from older files that have become the majority, as when members are removed. A
*witness* is a member whose files have made the noted statement. If a witness offers an earlier value, its files have
gone back. Any other member may just never have got the change.
"""

import hashlib
import json
from base64 import b64decode, b64encode
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field
from functools import cached_property
from typing import Any, Final, Self

from kingbus.base.pb.command_pb2 import FileNote, Sealed
from kingbus.base.security.secrets import ClusterKeyring, Secret, WrongKeyError

_NOTE_CIPHER_CONTEXT: Final = "file-note"
_OFFER_CIPHER_CONTEXT: Final = "file-offer"

Values = Mapping[str, str | Secret]

_VALUES_MAX: Final = 32


def digest(value: str | Secret) -> str:
    """Return a short digest for comparing. That of a password must only be stored sealed."""
    text = value.reveal() if isinstance(value, Secret) else value
    return hashlib.sha256(text.encode(errors="surrogatepass")).hexdigest()[:24]


@dataclass(frozen=True)
class Statement:
    """What one member's files say about a subject. Without `values`, the subject has left them."""

    values: Values = field(default_factory=dict)
    is_news: bool = False
    """Whether it counts as a change even if the log has no note. Otherwise the first statement is only noted."""
    needs_all: bool = False
    """Whether it counts only if every voter makes it."""
    may_be_cut: bool = False
    """Whether the file may be cut off: it ends within a user, or names no TLS mode for a source."""

    @cached_property
    def digests(self) -> dict[str, str]:
        return {key: digest(value) for key, value in self.values.items()}

    def encode(self, keys: ClusterKeyring) -> dict[str, object]:
        """Return the form that is sent to the leader, with sealed passwords."""
        texts = {key: value for key, value in self.values.items() if isinstance(value, str)}
        sealed = {
            key: b64encode(keys.encrypt_text(value.reveal(), _OFFER_CIPHER_CONTEXT).SerializeToString()).decode()
            for key, value in self.values.items()
            if isinstance(value, Secret)
        }
        flags = {"is_news": self.is_news, "needs_all": self.needs_all, "may_be_cut": self.may_be_cut}
        return {"texts": texts, "sealed": sealed, **flags}

    @classmethod
    def decode(cls, sent: Mapping[str, Any], keys: ClusterKeyring) -> Self:
        """Undo `encode`. Raises WrongKeyError."""
        opened = {
            key: Secret(keys.open(Sealed.FromString(b64decode(text)), _OFFER_CIPHER_CONTEXT))
            for key, text in sent["sealed"].items()
        }
        may_be_cut = sent.get("may_be_cut", False)  # Members that run 0.9.0 do not send it.
        return cls(sent["texts"] | opened, is_news=sent["is_news"], needs_all=sent["needs_all"], may_be_cut=may_be_cut)


@dataclass(frozen=True, slots=True, kw_only=True)
class Change:
    """A statement that counts, and is to be applied."""

    values: Values
    """All that the files say about the subject; empty if it has left them."""
    changed: frozenset[str]
    """The keys that differ from the note. Only these may be applied, since a command may have changed the others."""
    is_first: bool
    """Whether the log has no note. Then `changed` is empty, unless the statement is news."""
    may_be_cut: bool = False
    outdated: frozenset[str] = frozenset()
    """The keys that have an earlier value, from members that may never have got the newer files."""

    def text(self, key: str) -> str:
        """Return a value or a password, or "" if the files have none."""
        value = self.values.get(key, "")
        return value.reveal() if isinstance(value, Secret) else value


@dataclass(frozen=True, slots=True, kw_only=True)
class Note:
    """What the files last said about a subject, as a digest of each value."""

    said: Mapping[str, str] = field(default_factory=dict)
    refused: Mapping[str, str] | None = None
    """A later statement that counted, but was refused."""
    refused_over: str = ""
    """A digest of what the log held at that refusal."""

    def is_settled_for(self, statement: Statement) -> bool:
        """Tell whether a member with this statement has nothing to offer."""
        return self.refused is None and self.said == statement.digests

    def is_overtaken(self, statement: Statement, held: str) -> bool:
        """Tell whether a command or a failover has come after this statement was refused, and so has the last word."""
        return self.refused == statement.digests and self.refused_over != held

    def change_to(self, statement: Statement) -> Change:
        now = statement.digests
        changed = {key for key in {*self.said, *now} if self.said.get(key) != now.get(key)}
        counts = bool(self.said) or statement.is_news
        return Change(
            values=statement.values,
            changed=frozenset(changed if counts else ()),
            is_first=not self.said,
            may_be_cut=statement.may_be_cut,
        )

    def seal(self, subject: str, keys: ClusterKeyring) -> FileNote:
        """Return the form for the log. An empty note deletes the stored one."""
        if not self.said and self.refused is None:
            return FileNote(subject=subject)
        text = json.dumps([self.said, self.refused, self.refused_over], separators=(",", ":"))
        return FileNote(subject=subject, content=keys.encrypt_text(text, _NOTE_CIPHER_CONTEXT))

    @classmethod
    def open(cls, stored: FileNote | None, keys: ClusterKeyring) -> Self:
        """Undo `seal`. A note whose key is lost says nothing, and is replaced by the next statement."""
        if stored is None:
            return cls()
        try:
            said, refused, refused_over = json.loads(keys.open(stored.content, _NOTE_CIPHER_CONTEXT))
        except WrongKeyError:
            return cls(refused={"": ""})
        return cls(said=said, refused=refused, refused_over=refused_over)


def list_supporters(statement: Statement, offers: Mapping[int, Statement], voters: Collection[int]) -> list[int]:
    """List the voters that offer the same as `statement`."""
    return [member for member, each in offers.items() if member in voters and each.digests == statement.digests]


def find_agreed(offers: Mapping[int, Statement], voters: Collection[int]) -> Statement | None:
    """Return the statement that enough voters offer. It is news only if it is so for a majority."""
    for statement in offers.values():
        same = [offers[member] for member in list_supporters(statement, offers, voters)]
        if same and (len(same) == len(voters) or 2 * sum(not each.needs_all for each in same) > len(voters)):
            is_news = 2 * sum(each.is_news for each in same) > len(voters)
            return Statement(statement.values, is_news=is_news, may_be_cut=all(each.may_be_cut for each in same))
    return None


def name_history(subject: str) -> str:
    """Return the subject of the note that holds a history. No topic owns it, so it outlasts the subject's own note."""
    return f"history:{subject}"


@dataclass(frozen=True, slots=True, kw_only=True)
class History:
    values: tuple[str, ...] = ()
    """The digests that the files have had, each as `KEY=DIGEST`, the oldest first."""
    witnesses: frozenset[int] = frozenset()

    @classmethod
    def from_note(cls, note: Note) -> Self:
        values, witnesses = (note.said.get(key, "").split() for key in ("values", "witnesses"))
        return cls(values=tuple(values), witnesses=frozenset(map(int, witnesses)))

    def to_note(self) -> Note:
        return Note(said={"values": " ".join(self.values), "witnesses": " ".join(map(str, sorted(self.witnesses)))})

    def list_outdated(self, digests: Mapping[str, str], supporters: Collection[int]) -> frozenset[str]:
        """List the keys that have had these values before, unless a witness is among the supporters."""
        if not self.witnesses.isdisjoint(supporters):
            return frozenset()
        return frozenset(key for key, each in digests.items() if f"{key}={each}" in self.values)

    def extend(self, said: Iterable[Mapping[str, str]], keys: Collection[str], supporters: Collection[int]) -> Self:
        """Add the `keys` of these statements. `supporters` have made the last one."""
        new = [f"{key}={each[key]}" for each in said for key in keys if key in each]
        values = dict.fromkeys([*(each for each in self.values if each not in new), *new])
        return type(self)(values=tuple(values)[-_VALUES_MAX:], witnesses=frozenset(supporters))
