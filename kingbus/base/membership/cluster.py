"""Defines `Cluster`, the immutable member list of the Raft cluster, and validates and applies membership changes.

`apply` is deterministic, so every node that applies the same Raft log gets the same member list. `check_health` follows
etcd's strict reconfiguration check: a majority of voters must be up before the leader proposes a change. This module
must not depend on sockets or on the consensus algorithm.
"""

from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass, replace
from enum import Enum
from typing import Self

from kingbus.base.errors import ConfigError, ConfigProblem
from kingbus.base.membership.errors import (
    DuplicateMemberError,
    JointConfigurationError,
    LastVoterError,
    MembershipError,
    NotALearnerError,
    NotAVoterError,
    RemovedMemberError,
    UnhealthyClusterError,
    UnknownMemberError,
)
from kingbus.base.membership.member import (
    Member,
    check_member_name,
    derive_cluster_id,
    derive_member_id,
    normalize_url,
    normalize_urls,
)
from kingbus.base.pb import record_pb2

# The number of cluster members is limited so that every stored record and network message with a member list stays
# small. Real clusters are far below this limit.
MEMBERS_MAX = 64


class ChangeKind(Enum):
    """The kind of a change to the cluster's membership."""

    ADD = "add"
    PROMOTE = "promote"
    DEMOTE = "demote"
    REMOVE = "remove"
    REPLACE = "replace"
    UPDATE = "update"


@dataclass(frozen=True, slots=True, kw_only=True)
class MemberChange:
    """A request to change one member of the Raft cluster. A removal or a demotion uses only `member.id`.

    REPLACE makes `member`, which is new or a learner, a voter, and removes the voter with the id `replaced` in the same
    step. It uses Raft joint consensus, which the leader ends automatically.
    """

    kind: ChangeKind
    member: Member
    replaced: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class Cluster:
    """The cluster's membership as of the Raft log index `index`: the current members, sorted by id, and the ids and
    names of removed members.
    """

    cluster_id: int
    index: int = 0
    members: tuple[Member, ...] = ()
    removed: frozenset[int] = frozenset()
    removed_names: frozenset[str] = frozenset()
    """The names of members that were removed from the cluster. Unlike ids, names may be reused, so a current member can
    have one of these names.
    """

    @classmethod
    def initial(cls, members: Sequence[tuple[str, Sequence[str]]]) -> Self:
        """Create the member list of a brand-new cluster from (name, peer URLs) pairs. The member ids and the cluster id
        are computed from those pairs.
        """
        made = [
            Member(id=derive_member_id(name, urls), name=name, peer_urls=normalize_urls(urls)) for name, urls in members
        ]
        made.sort(key=lambda member: member.id)
        return cls(cluster_id=derive_cluster_id(m.id for m in made), members=tuple(made))

    @classmethod
    def from_record(cls, record: record_pb2.Members) -> Self:
        """Build the membership from its stored protobuf record."""
        members = sorted(map(Member.from_context, record.members), key=lambda member: member.id)
        return cls(
            cluster_id=record.cluster_id,
            index=record.index,
            members=tuple(members),
            removed=frozenset(record.removed),
            removed_names=frozenset(record.removed_names),
        )

    def to_record(self) -> record_pb2.Members:
        """Convert the membership to the protobuf record in which it is stored."""
        return record_pb2.Members(
            cluster_id=self.cluster_id,
            index=self.index,
            members=[member.to_context() for member in self.members],
            removed=sorted(self.removed),
            removed_names=sorted(self.removed_names),
        )

    def __iter__(self) -> Iterator[Member]:
        return iter(self.members)

    def __len__(self) -> int:
        return len(self.members)

    def __contains__(self, member_id: int) -> bool:
        return self.get(member_id) is not None

    def get(self, member_id: int) -> Member | None:
        """Return the member with this id, or None."""
        return next((member for member in self.members if member.id == member_id), None)

    def named(self, name: str) -> Member | None:
        """Return the member with this name, or None."""
        return next((member for member in self.members if member.name == name), None)

    def find(self, name_or_id: str) -> Member:
        """Return the member with this name, or with this id in hexadecimal.

        Raises RemovedMemberError for the name or id of a removed member, else UnknownMemberError.
        """
        found = self.named(name_or_id)
        if found is not None:
            return found
        if name_or_id in self.removed_names:
            raise RemovedMemberError(f"member {name_or_id!r} was removed from the cluster")
        try:
            member_id = int(name_or_id, 16)
        except ValueError:
            member_id = 0
        return self.require(member_id, what=f"member {name_or_id!r}")

    def require(self, member_id: int, *, what: str = "") -> Member:
        """Return the member with this id. Raises RemovedMemberError if the member was removed, and UnknownMemberError
        if it never existed.

        `what` is how the error message refers to the member.
        """
        found = self.get(member_id)
        if found is not None:
            return found
        what = what or f"member {member_id:x}"
        if member_id in self.removed:
            raise RemovedMemberError(f"{what} was removed from the cluster")
        raise UnknownMemberError(f"{what} is unknown")

    def at(self, peer_url: str) -> Member | None:
        """Return the member with this normalized peer URL, or None."""
        return next((member for member in self.members if peer_url in member.peer_urls), None)

    @property
    def voters(self) -> tuple[int, ...]:
        """The ids of the voting members. While a voter is being replaced, these are the voters after the
        replacement.
        """
        return tuple(m.id for m in self.members if not m.learner and not m.leaving)

    @property
    def outgoing(self) -> tuple[int, ...]:
        """While a voter is being replaced (Raft's joint configuration), the ids of the voters before the replacement.
        Otherwise empty.
        """
        if not self.is_joint:
            return ()
        return tuple(m.id for m in self.members if not m.learner and not m.entering)

    @property
    def is_joint(self) -> bool:
        """Whether the cluster is in Raft joint consensus because a voter is being replaced.
        Decisions then need a majority of both the old and the new set of voters.
        """
        return any(member.entering or member.leaving for member in self.members)

    @property
    def learners(self) -> tuple[int, ...]:
        """The ids of the Raft learners, which are the members that receive the log but do not vote."""
        return tuple(member.id for member in self.members if member.learner)

    def emptied(self) -> Self:
        """Return a copy of this cluster without any members. A new node starts from that state, and adds the members by
        replaying the Raft log.
        """
        return replace(self, index=0, members=(), removed=frozenset(), removed_names=frozenset())

    def check(self, change: MemberChange) -> None:
        """Raise a MembershipError if `change` is invalid for the current member list, for example because it adds a
        duplicate name or removes the last voter.
        """
        member = change.member
        if self.is_joint:
            raise JointConfigurationError("another member is being replaced")
        if change.kind is ChangeKind.ADD:
            self._check_new_member(member)
            return
        if change.kind is ChangeKind.REPLACE:
            self._check_replacement(member, self.require(change.replaced))
            return
        known = self.require(member.id)
        if change.kind is ChangeKind.DEMOTE and known.learner:
            raise NotAVoterError(f"{known.name} is a learner")
        if change.kind in {ChangeKind.REMOVE, ChangeKind.DEMOTE}:
            if self.voters == (member.id,):
                raise LastVoterError(f"{known.name} is the last voter of the cluster")
        elif change.kind is ChangeKind.PROMOTE:
            if not known.learner:
                raise NotALearnerError(f"{known.name} is a voter already")
        elif change.kind is ChangeKind.UPDATE:
            self._check_peer_urls(member)

    def _check_replacement(self, member: Member, replaced: Member) -> None:
        if replaced.learner:
            raise NotAVoterError(f"{replaced.name} is a learner")
        known = self.get(member.id)
        if known is None:
            self._check_new_member(member)
        elif not known.learner:
            raise NotALearnerError(f"{known.name} is a voter already")

    def _check_new_member(self, member: Member) -> None:
        check_member_name(member.name)
        if member.id in self.removed:
            raise RemovedMemberError(
                f"member id {member.id:x} was removed from the cluster, and a removed id never comes back"
            )
        if member.id in self:
            raise DuplicateMemberError(f"id {member.id:x} exists already")
        if self.named(member.name) is not None:
            raise DuplicateMemberError(f"a member named {member.name} exists already")
        if len(self) >= MEMBERS_MAX:
            raise MembershipError(f"a cluster has at most {MEMBERS_MAX} members")
        self._check_peer_urls(member)

    def _check_peer_urls(self, member: Member) -> None:
        if not member.peer_urls:
            raise MembershipError(f"{member.name} has no peer URL")
        for url in member.peer_urls:
            normalize_url(url)
            owner = self.at(url)
            if owner is not None and owner.id != member.id:
                raise DuplicateMemberError(f"peer URL {url} belongs to {owner.name}")

    def apply(self, index: int, change: MemberChange) -> Self:
        """Return the new member list that results from `change`, which is stored at the Raft log index `index`.

        Raises MembershipError if the change is invalid. Every node gets the same error, and keeps the old member list.
        """
        assert index > self.index, (index, self.index)
        self.check(change)
        others = tuple(member for member in self.members if member.id != change.member.id)
        removed, removed_names = self.removed, self.removed_names
        match change.kind:
            case ChangeKind.ADD:
                others = (*others, change.member)
            case ChangeKind.PROMOTE:
                others = (*others, self.require(change.member.id).promoted())
            case ChangeKind.DEMOTE:
                others = (*others, replace(self.require(change.member.id), learner=True, promote=False))
            case ChangeKind.UPDATE:
                others = (*others, self._with_updated_urls(change.member))
            case ChangeKind.REPLACE:
                known = self.get(change.member.id) or change.member
                replaced = self.require(change.replaced)
                others = (
                    *(member for member in others if member.id != replaced.id),
                    replace(known.promoted(), entering=True),
                    replace(replaced, leaving=True),
                )
            case ChangeKind.REMOVE:
                removed |= {change.member.id}
                removed_names |= {self.require(change.member.id).name}
        members = tuple(sorted(others, key=lambda member: member.id))
        return replace(self, index=index, members=members, removed=removed, removed_names=removed_names)

    def left(self, index: int) -> Self:
        """Finish the replacement of a voter: return the member list after Raft joint consensus ends at the log index
        `index`, with the replaced voter removed.
        """
        assert self.is_joint
        assert index > self.index, (index, self.index)
        leaving = [member for member in self.members if member.leaving]
        return replace(
            self,
            index=index,
            members=tuple(replace(member, entering=False) for member in self.members if not member.leaving),
            removed=self.removed | {member.id for member in leaving},
            removed_names=self.removed_names | {member.name for member in leaving},
        )

    def _with_updated_urls(self, member: Member) -> Member:
        # Copy only the URLs from the updated member. An UPDATE must not change whether the member is a voter or a
        # learner.
        known = self.require(member.id)
        return replace(known, peer_urls=member.peer_urls, admin_urls=member.admin_urls or known.admin_urls)

    def check_health(self, change: MemberChange, active: Collection[int]) -> None:
        """Raise UnhealthyClusterError unless a majority of the Raft voters is up both before and after the membership
        change.

        `active` holds the ids of the members that are up, including the leader. A new voter counts as down, because it
        has not started yet. A voter whose URL changes also counts as down, because it must restart at the new address,
        unless it is the only voter.
        """
        before = set(self.voters)
        after = set(before)
        up = before & set(active)
        away: set[int] = set()
        match change.kind:
            case ChangeKind.UPDATE:
                away = {change.member.id} if len(before) > 1 else set()
            case ChangeKind.ADD if not change.member.learner:
                after.add(change.member.id)
            case ChangeKind.ADD:
                pass
            case ChangeKind.PROMOTE:
                after.add(change.member.id)
            case ChangeKind.REMOVE | ChangeKind.DEMOTE:
                after.discard(change.member.id)
            case ChangeKind.REPLACE:
                after = before - {change.replaced} | {change.member.id}
        up |= after & set(self.learners) & set(active)
        self._check_majority(change, before, up, "now")
        self._check_majority(change, after, up - away, "after it")

    def _check_majority(self, change: MemberChange, voters: set[int], up: set[int], when: str) -> None:
        needed = len(voters) // 2 + 1
        present = sorted(self.require(each).name for each in voters & up)
        if len(present) < needed:
            what = change.member.name or f"{change.member.id:x}"
            if change.kind is ChangeKind.REPLACE:
                what = f"{self.require(change.replaced).name} by {what}"
            raise UnhealthyClusterError(
                f"cannot {change.kind.value} {what}: {needed} of the {len(voters)} voters {when} "
                f"must be up for a majority; up now: {', '.join(present) or 'none'}",
                hint=self._majority_advice(change, voters, up),
            )

    def _majority_advice(self, change: MemberChange, voters: set[int], up: set[int]) -> str:
        """Return the hint for a membership change that was refused for lack of a majority, if the only missing voter is
        the member being added or moved. Otherwise return "".
        """
        if voters - up != {change.member.id}:
            return ""
        if change.kind is ChangeKind.UPDATE:
            return (
                "A voter counts as down while its address changes. Let a new member replace it "
                "instead, or add a voter first."
            )
        if change.member.id in self:
            # Give no hint if the missing voter is an existing learner that is down. The hint below, to add the node as
            # a learner first, fits only a brand-new member.
            return ""
        return "The new member has not started yet: add it as a learner, start it, and let it catch up first."


def parse_initial_cluster(text: str) -> tuple[tuple[str, tuple[str, ...]], ...]:
    """Parse the `initial-cluster` setting, `name=url,name=url`, into (member name, peer URLs) pairs. A name may be
    repeated to give a member several URLs.

    Raises a ConfigError that lists all malformed items, names and URLs, and any URL that two members share.
    """
    problems: list[ConfigProblem] = []
    urls: dict[str, list[str]] = {}
    owners: dict[str, str] = {}

    def add_problem(message: str, got: str) -> None:
        problems.append(ConfigProblem(key="initial-cluster", message=message, invalid_value=got))

    for part in filter(None, (piece.strip() for piece in text.split(","))):
        name, equals, url = part.partition("=")
        if not equals:
            add_problem("each member must be written as name=url", part)
            continue
        try:
            check_member_name(name)
            url = normalize_url(url)
        except MembershipError as error:
            add_problem(error.explain(), part)
            continue
        if url in owners:
            add_problem(f"the URL already belongs to {owners[url]}", part)
            continue
        owners[url] = name
        urls.setdefault(name, []).append(url)
    if not urls and not problems:
        add_problem("names no member", text)
    if problems:
        raise ConfigError(problems)
    return tuple((name, tuple(sorted(found))) for name, found in urls.items())
