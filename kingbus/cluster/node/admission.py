"""Decides whether a node without a Raft log may take part in Raft: as a founder, by joining, or not yet.

An empty directory proves nothing, because its machine may have booted without the data volume. Such a node has
forgotten its votes and acknowledgements, so it stays out until the other nodes' answers show that it is new.
docs/decisions/0013-joining-and-replacing.md has the reasoning. This module does no I/O.
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace
from enum import Enum, auto

from kingbus.base.membership.cluster import Cluster
from kingbus.base.membership.member import Member, normalize_url
from kingbus.base.texts import format_shell_arguments
from kingbus.cluster.node.bootstrap import (
    BootstrapConfig,
    BootstrapResult,
    JoinDecision,
    NewClusterDecision,
    describe_join_mismatch,
    prepare_founder,
    prepare_joiner,
)
from kingbus.cluster.node.discovery import ClusterInfoReply, EmptyNodeReply, Stance
from kingbus.cluster.node.errors import BootstrapError, MemberRemovedError
from kingbus.cluster.storage.directory import NodeIdentity

MAJORITY_PATIENCE_SECONDS = 1.0
"""How much longer than all founders a mere majority of them waits, in case the others are starting too."""
INVITING_URLS_MAX = 256
"""Invitations need no login, so a node that knows this many peer URLs learns no more from them."""

_MOUNT_VOLUME = "If this node has run before, mount its data volume"


class WaitKind(Enum):
    """Why an empty node stays out of Raft."""

    FOUNDERS = auto()
    """No cluster is known, and too few founders have agreed to found one."""
    ARCHIVE = auto()
    """The archive holds an earlier cluster's log, or cannot be read."""
    MEMBERS = auto()
    """A cluster exists, but too few of its members answer to show that this node is new."""
    UNLISTED = auto()
    """The cluster has no member with this node's name and peer URL."""
    LOST = auto()
    """This node's member has run before."""
    ALL_EMPTY = auto()
    """A cluster has existed, and all of its known members are empty. They may have booted without their volumes."""
    DIRECTORY = auto()
    """A command works on the data directory."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Wait:
    """What an empty node waits for, and what an operator can do. `awaited` names the nodes that should answer."""

    kind: WaitKind
    text: str
    action: str
    awaited: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class Answers:
    """One round of answers by peer URL, from running `members` and from other `empty` nodes."""

    members: Mapping[str, ClusterInfoReply] = field(default_factory=dict)
    empty: Mapping[str, EmptyNodeReply] = field(default_factory=dict)


class Admission:
    """What one empty node has learnt since its process began.

    Ask the nodes at `urls`, and pass each round to `decide`. Give `reply` to empty nodes that ask. `nonce` is a random
    number of this process, which becomes the log's id if this node is the first founder. No cluster is founded during
    the first `listen_seconds`, in which members that the configuration does not name can send an invitation.
    """

    def __init__(
        self,
        config: BootstrapConfig,
        decision: NewClusterDecision | JoinDecision,
        identity: NodeIdentity | None = None,
        *,
        nonce: int,
        listen_seconds: float = 0.0,
    ) -> None:
        self._config = config
        self._url = normalize_url(config.peer_url)
        self._identity = identity
        self._nonce = nonce
        self._listen_seconds = listen_seconds
        self._founding = decision if isinstance(decision, NewClusterDecision) else None
        self._names = {normalize_url(url): name for name, urls in config.initial_cluster for url in urls}
        if isinstance(decision, JoinDecision):
            self._names = {url: self._names.get(url, url) for url in map(normalize_url, decision.peer_urls)}
        self._knows_cluster = self._founding is None
        self._is_called = False
        self._used_ids: dict[int, str] = {}
        """The ids under which this node's member has run, each with the name of a member that said so."""
        self._log_id = 0
        self._stance = Stance.UNSURE
        self._finds_all_empty = False
        self._listing_clusters: set[int] = set()
        """The ids of the clusters whose leader has said that this node's member has run. This process never asks those
        to add it: if they lack the member later, an operator has removed it, or is replacing it.
        """
        self.urls_to_ask_for_addition: list[str] = []
        """The members that the caller should ask to add this node, after the latest round."""
        self.addition_refusal = ""
        """Set by the caller to the reason why the latest such request failed."""
        self.archive_obstacle: Wait | None = None
        """Set by the caller while the archive stands in the way of a founding."""
        self.has_unknown_callers = False
        """Set by the caller if members connect to this node, although no invitation has arrived."""
        self.other_name = ""
        """Set by the caller if members invite another name at this node's address."""

    @property
    def urls(self) -> list[str]:
        return [url for url in self._names if url != self._url]

    @property
    def may_found(self) -> bool:
        """Whether the configuration allows a founding, and no existing cluster has been heard of."""
        return not self._knows_cluster

    @property
    def reply(self) -> EmptyNodeReply:
        return EmptyNodeReply(
            name=self._config.name,
            nonce=self._nonce,
            cluster_id=self._founding.cluster.cluster_id if self._founding is not None else 0,
            key_id=self._config.key_id,
            stance=Stance.KNOWS_CLUSTER if self._knows_cluster else self._stance,
            log_id=self._log_id,
            finds_all_empty=self._finds_all_empty,
        )

    def note_invitation(self, sender: str, url: str) -> None:
        """Record that the member `sender` runs at `url`, and counts this node as a member."""
        self._is_called = True
        if url not in self._names and len(self._names) < INVITING_URLS_MAX:
            self._names[url] = sender
            self._knows_cluster = True

    def decide(self, answers: Answers, *, waited_seconds: float) -> BootstrapResult | Wait:
        """Return how the node starts, or what it waits for.

        Raises BootstrapError if the configuration contradicts the cluster, and MemberRemovedError if the directory
        already belongs to a member that was removed.
        """
        self._require_consistent(answers)
        self._learn(answers.members)
        self.urls_to_ask_for_addition = []
        founding = self._founding
        if founding is not None and self._has_agreed_to(founding, answers.members.values()):
            return prepare_founder(founding, log_id=self._log_id)
        self._finds_all_empty = bool(self.urls) and all(url in answers.empty for url in self.urls)
        if self._finds_all_empty and (wait := self._explain_deadlock(answers.empty.values())):
            return wait
        if founding is None or self._knows_cluster:
            return self._decide_to_enter(answers.members)
        return self._decide_to_found(founding, answers, waited_seconds)

    def _require_consistent(self, answers: Answers) -> None:
        config, identity = self._config, self._identity
        for url in self._founding.member.peer_urls if self._founding is not None else ():
            if url in answers.members or (url in answers.empty and answers.empty[url].nonce != self._nonce):
                raise BootstrapError(
                    f"initial-cluster gives {url} to {config.name}, but another node answers there",
                    hint="Give every node its own name, in `name` and in initial-cluster.",
                )
        for url, answer in answers.members.items():
            # A member that cannot decrypt the stored passwords would stop later, and leave the cluster a voter short.
            if self._has_other_key(answer.key_id) and answer.key_id != config.former_key_id:
                raise BootstrapError(
                    f"cluster-key-file holds key {config.key_id}, {url} says that the cluster has {answer.key_id}",
                    hint="Every member must have the same cluster-key-file, or none at all.",
                )
            if identity is not None and identity.member_id in answer.cluster.removed:
                raise MemberRemovedError(f"{url} says that {identity.name} was removed from the cluster")
        if len({each.cluster.cluster_id for each in answers.members.values()}) > 1:
            found = ", ".join(f"{url} to {each.cluster.cluster_id:x}" for url, each in answers.members.items())
            raise BootstrapError(f"cannot join: the members of initial-cluster belong to different clusters: {found}")

    def _has_other_key(self, key_id: str) -> bool:
        return bool(self._config.key_id and key_id) and key_id != self._config.key_id

    def _learn(self, members: Mapping[str, ClusterInfoReply]) -> None:
        """Remember what stays true when the members that said it fall silent."""
        for url, answer in members.items():
            own = answer.cluster.named(self._config.name)
            if own is not None and own.id in answer.bootstrapped:
                self._used_ids.setdefault(own.id, self._names.get(url, url))
                # A follower that replays the log lists members that were removed long ago.
                if answer.leader_id == answer.member_id and answer.is_current:
                    self._listing_clusters.add(answer.cluster.cluster_id)
            self._names |= {at: each.name for each in answer.cluster if each is not own for at in each.peer_urls}
            self._knows_cluster |= bool(self._used_ids) or not self._is_fresh_founder(answer)

    def _is_fresh_founder(self, answer: ClusterInfoReply) -> bool:
        """Return whether this is a fellow founder whose log has only the entries with which every founder begins."""
        if self._founding is None or answer.cluster.cluster_id != self._founding.cluster.cluster_id:
            return False
        return answer.last_index == len(self._founding.cluster)

    def _has_agreed_to(self, founding: NewClusterDecision, members: Iterable[ClusterInfoReply]) -> bool:
        """Return whether a member runs the log to which this process agreed. The node has been empty ever since."""
        founded = [each for each in members if self._log_id and each.log_id == self._log_id]
        is_removed = any(founding.member.id in each.cluster.removed for each in founded)
        return bool(founded) and not is_removed and not self._used_ids

    def _explain_deadlock(self, others: Iterable[EmptyNodeReply]) -> Wait | None:
        """Return the wait of nodes that are all empty, if only an operator can end it.

        Another node may have heard of members that this one does not know, so each must find all of its own empty.
        """
        nodes = [self.reply, *others]
        founders = [each for each in nodes if each.cluster_id]
        if founders and not any(each.stance is Stance.KNOWS_CLUSTER for each in founders):
            return None
        if not all(each.finds_all_empty for each in nodes if each.stance is Stance.KNOWS_CLUSTER):
            return None
        is_configured = len({each.cluster_id for each in founders}) == 1 and (
            self._founding is None or {each.name for each in self._founding.cluster} <= {each.name for each in founders}
        )
        return self.archive_obstacle or _wait_for_operator((each.name for each in nodes), is_configured=is_configured)

    # --- no cluster is known ---

    def _decide_to_found(self, founding: NewClusterDecision, answers: Answers, waited: float) -> BootstrapResult | Wait:
        is_ready = self.archive_obstacle is None and waited >= self._listen_seconds
        self._stance = Stance.READY if is_ready else Stance.UNSURE
        if self.has_unknown_callers and len(founding.cluster) == 1:
            return _wait_for_callers(self._config.name, self._url)
        running = {each.member_id: each for each in answers.members.values()}
        others = [each for each in founding.cluster if each != founding.member and each.id not in running]
        empty = {each: answers.empty[url] for each in others for url in each.peer_urls if url in answers.empty}
        missing = {each.name: why for each in others if (why := self._describe_dissent(each, empty.get(each)))}
        if self.archive_obstacle is not None:
            return _add_silent_founders(self.archive_obstacle, (each.name for each in others if each not in empty))
        needed = len(founding.cluster)
        # A founder that calls but cannot be asked may hold the log.
        has_objection = (self._is_called and not running) or any(
            each.stance is Stance.KNOWS_CLUSTER and each.cluster_id for each in empty.values()
        )
        is_patient = waited < self._listen_seconds + MAJORITY_PATIENCE_SECONDS
        if not (self._config.needs_all_founders or has_objection or is_patient):
            needed = needed // 2 + 1
        if is_ready and len(founding.cluster) - len(missing) >= needed:
            if running:
                return prepare_founder(founding, log_id=max(each.log_id for each in running.values()))
            offers = {member.id: reply.log_id for member, reply in empty.items() if member.name not in missing}
            self._choose_log_id(founding.member.id, offers, hears_all=not missing)
            if self._log_id and 1 + list(offers.values()).count(self._log_id) >= needed:
                return prepare_founder(founding, log_id=self._log_id)
        return _wait_for_founders(missing)

    def _describe_dissent(self, founder: Member, reply: EmptyNodeReply | None) -> str:
        if reply is None:
            return f"does not answer at {', '.join(founder.peer_urls)}"
        if (reply.name, reply.cluster_id) != (founder.name, self.reply.cluster_id):
            return "has another initial-cluster or initial-cluster-state"
        if self._has_other_key(reply.key_id):
            return "has another key in its cluster-key-file"
        if reply.stance is Stance.KNOWS_CLUSTER:
            return "is empty too, but has heard that the cluster exists"
        return "" if reply.stance is Stance.READY else "is not ready, and its log says why"

    def _choose_log_id(self, own_id: int, offers: Mapping[int, int], *, hears_all: bool) -> None:
        """Adopt the other founders' log id. If there is none yet, the founder with the lowest member id draws it.

        An id is kept until every founder has named one, because a founder that is silent or undecided may just have
        begun its log with it. Then the most common id wins.
        """
        known = sorted(filter(None, (self._log_id, *offers.values())))
        if not known and all(own_id < each for each in offers):
            self._log_id = self._nonce
        elif known and (not self._log_id or (hears_all and all(offers.values()))):
            self._log_id = max(known, key=known.count)

    # --- a cluster exists ---

    def _decide_to_enter(self, members: Mapping[str, ClusterInfoReply]) -> BootstrapResult | Wait:
        name = self._config.name
        current = [each for each in members.values() if each.is_current and each.cluster.index]
        if not current:
            if self._used_ids:
                return _wait_for_replacement(name, next(iter(self._used_ids.values())), has_leader=False)
            return _wait_for_members(self._names[url] for url in self.urls)
        newest = max(current, key=lambda each: each.cluster.index)
        cluster, member = newest.cluster, newest.cluster.named(name)
        if member is None and self._config.joins_by_itself and cluster.cluster_id not in self._listing_clusters:
            self.urls_to_ask_for_addition = [url for url, each in members.items() if each.has_leader]
            return self._wait_until_added(cluster)
        if member is None or (self._url not in member.peer_urls and member.id in self._used_ids):
            return self._wait_until_listed(cluster, is_known=member is not None)
        if member.id in self._used_ids:
            has_leader = any(each.has_leader for each in current)
            return _wait_for_replacement(name, self._used_ids[member.id], has_leader=has_leader)
        prepared = self._prepare(newest, member)
        if silent := _find_missing_witnesses(cluster, member, current):
            return _wait_for_members(each.name for each in silent)
        return prepared

    def _prepare(self, newest: ClusterInfoReply, member: Member) -> BootstrapResult:
        config, founding, cluster = self._config, self._founding, newest.cluster
        if founding is not None and founding.member.id == member.id:
            if cluster.cluster_id == founding.cluster.cluster_id:
                return prepare_founder(founding, log_id=newest.log_id)
            if not config.joins_by_itself:
                raise BootstrapError(
                    f"the other nodes belong to cluster {cluster.cluster_id:x} (members: "
                    f"{', '.join(each.name for each in cluster)}); by initial-cluster this is "
                    f"{founding.cluster.cluster_id:x}",
                    hint="initial-cluster must be the same on all members of a new cluster.",
                )
        if founding is not None or self._identity is not None:
            # The list is that of the founding or of an earlier start, and members may have changed since.
            config = replace(config, lists_all_members=False)
        if problem := describe_join_mismatch(config, member, cluster):
            raise BootstrapError(f"cannot join: {problem}")
        return prepare_joiner(member, newest)

    def _wait_until_added(self, cluster: Cluster) -> Wait:
        wait = self._wait_until_listed(cluster, is_known=False)
        if not self.urls_to_ask_for_addition:
            text, action = "it has no leader", "Start the members that are down. This node then joins by itself"
        elif self.addition_refusal:
            text, action = f"the request has failed: {self.addition_refusal}", "Mend that. This node keeps asking"
        else:
            text, action = "the request is under way", "Wait, because this node joins by itself"
        return replace(wait, text=f"this node asks the running cluster to add it, and {text}", action=action)

    def _wait_until_listed(self, cluster: Cluster, *, is_known: bool) -> Wait:
        name, owner = self._config.name, cluster.at(self._url)
        if other := (owner.name if owner is not None else self.other_name):
            raise BootstrapError(
                f"cannot join: the cluster has registered the peer URL {self._url} under the name {other}, but "
                f"this node is named {name}"
            )
        was_removed = self._founding is not None and self._founding.member.id in cluster.removed
        arguments = format_shell_arguments(name, peer_url=self._url)
        was_member = is_known or was_removed or name in cluster.removed_names
        command = "kingbus member replace" if was_member else "kingbus member add"
        action = f"Run this at a member, and the node joins by itself: {command} {arguments}"
        text = f"this node waits to be added: the running cluster has no member {name} at {self._url}"
        return Wait(kind=WaitKind.UNLISTED, text=text, action=action)


def _find_missing_witnesses(cluster: Cluster, member: Member, answers: list[ClusterInfoReply]) -> list[Member]:
    """Return the voters that must still answer before `member`, which no answer knows to have run, counts as new.

    A leader knows all that was committed. So do voters without which `member` and the rest are no majority.
    """
    if any(each.leader_id == each.member_id for each in answers):
        return []
    last_indexes = {each.member_id: each.last_index for each in answers if each.member_id in cluster.voters}
    others = [each for each in cluster if each.id in cluster.voters and each != member]
    silent = [each for each in others if each.id not in last_indexes]
    majority = (len(others) + 1) // 2 + 1
    if len(silent) + 1 >= majority:
        return silent
    # These voters can elect a leader by themselves. An empty node's vote could make it the one with the shorter log.
    return others if len(last_indexes) >= majority and len(set(last_indexes.values())) > 1 else []


def _wait_for_founders(missing: Mapping[str, str]) -> Wait:
    names = tuple(sorted(missing))
    reasons = "; ".join(f"{name} {missing[name]}" for name in names) or "they are about to agree"
    return Wait(
        kind=WaitKind.FOUNDERS,
        text=f"this node has an empty data directory, and waits for the other founders: {reasons}",
        action=f"Start all nodes of initial-cluster, and let them reach each other's peer-url. {_MOUNT_VOLUME}",
        awaited=names,
    )


def _wait_for_operator(empty: Iterable[str], *, is_configured: bool) -> Wait:
    settings = "" if is_configured else "give all nodes the same initial-cluster and `initial-cluster-state: new`, and "
    return Wait(
        kind=WaitKind.ALL_EMPTY,
        text=f"all known members ({', '.join(sorted(set(empty)))}) have empty data directories, and found no second "
        "cluster, because they have heard of an earlier one",
        action="Mount their data volumes, and start any other member that still has its data. If all data is lost and "
        "there is an archive, follow 'Everything lost but the archive' in the manual. Only if every member was wiped "
        f"on purpose, start afresh with an empty log: {settings}restart all nodes (in Kubernetes, delete their pods)",
    )


def _add_silent_founders(wait: Wait, silent: Iterable[str]) -> Wait:
    if not (names := tuple(sorted(silent))):
        return wait
    return replace(
        wait, text=f"{wait.text}; it waits for {', '.join(names)}, which may still have a log", awaited=names
    )


def _wait_for_callers(name: str, url: str) -> Wait:
    argument = format_shell_arguments(name)
    return Wait(
        kind=WaitKind.MEMBERS,
        text=f"members of an existing cluster are connecting to {url}, so this node founds no second cluster",
        action=f"{_MOUNT_VOLUME}. If the data is lost, upgrade the other members, and run "
        f"`kingbus member replace {argument}` at one of them. To found a new cluster instead, run "
        f"`kingbus member remove {argument}` there, and restart this node",
    )


def _wait_for_members(silent: Iterable[str]) -> Wait:
    names = tuple(sorted(set(silent)))
    return Wait(
        kind=WaitKind.MEMBERS,
        text=f"this node has an empty data directory, and waits for {', '.join(names)} to confirm that it is new",
        action=f"Start those members, and let this node reach their peer-url. {_MOUNT_VOLUME}. "
        "If they are lost for good, follow 'A lost majority' in the manual",
        awaited=names,
    )


def _wait_for_replacement(name: str, teller: str, *, has_leader: bool) -> Wait:
    replacing = f"kingbus member replace {format_shell_arguments(name)}"
    action = f"Mount its data volume. If the data is lost, run this at another member: {replacing}"
    if not has_leader:
        action = (
            "Mount its data volume, and start the other members. If most members have lost their data, follow "
            f"'A lost majority' in the manual. If only this one has, run this once they have a leader: {replacing}"
        )
    return Wait(
        kind=WaitKind.LOST,
        text=f"{teller} says that {name} has taken part in the cluster before, but its data directory is empty; "
        "this node waits for its data or for its replacement",
        action=action,
    )
