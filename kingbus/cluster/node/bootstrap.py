"""Decides whether a starting node creates a new Raft cluster, joins an existing cluster, or restarts.

A node with a Raft log on disk restarts from that log, and ignores `initial-cluster`. A node without a log is a founder
if `initial-cluster-state` is `new`, and joins if it is `existing`. `decide_start_mode` reads that
intention from the configuration and the directory. `admission` has the last word, from the other nodes' answers.
"""

import json
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from typing import Literal

from google.protobuf.message import DecodeError

from kingbus.base.errors import KingbusError
from kingbus.base.files import path_exists
from kingbus.base.membership.cluster import Cluster
from kingbus.base.membership.member import Member, normalize_url, normalize_urls
from kingbus.base.pb import record_pb2
from kingbus.base.tasks import run_for_each
from kingbus.base.texts import format_shell_arguments
from kingbus.cluster.node.discovery import ClusterInfoReply, fetch_cluster_info
from kingbus.cluster.node.errors import BootstrapError, MemberRemovedError, RestartError
from kingbus.cluster.node.machine import ThreadRunner
from kingbus.cluster.storage.directory import DataDirectory, NodeIdentity
from kingbus.cluster.storage.layout import LOST_LOG_MARKER_FILE, MEMBERS_AT_JOIN_FILE, NODE_REMOVED_MARKER_FILE
from kingbus.transport.errors import TransportError

StartPath = Literal["start", "join", "restart"]
ClusterInfoFetcher = Callable[[str], Awaitable[ClusterInfoReply]]
"""An async function that fetches the cluster's member list and leader from the member at a peer URL. It raises
TransportError if that member cannot be reached.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class BootstrapConfig:
    """The settings from which a starting node decides whether to create a cluster, join a cluster or restart.

    `initial_cluster` holds the members' names and peer URLs. With `lists_all_members`, any difference from the real
    cluster is an error. Otherwise the list may be outdated. `key_id` identifies the secret key in `cluster-key-file`,
    and is empty without that file.
    """

    name: str
    peer_url: str
    initial_cluster: Sequence[tuple[str, Sequence[str]]]
    is_new: bool = True
    needs_all_founders: bool = False
    joins_by_itself: bool = False
    """Whether the node asks a running cluster that lacks it to add it."""
    lists_all_members: bool = True
    key_id: str = ""
    former_key_id: str = ""
    """The file's second key, which the cluster still uses if a rotation is due."""

    @property
    def other_peer_urls(self) -> list[str]:
        """The peer URLs of all members in the setting initial-cluster, except this node."""
        return [url for name, urls in self.initial_cluster if name != self.name for url in urls]


@dataclass(frozen=True, slots=True, kw_only=True)
class NewClusterDecision:
    """The startup decision to create a new Raft cluster, with this node as `member`. Each founding member reaches the
    same decision from its own configuration.
    """

    cluster: Cluster
    member: Member


@dataclass(frozen=True, slots=True, kw_only=True)
class JoinDecision:
    """The startup decision to join an existing cluster that has already registered this node.
    `peer_urls` are the members from which to fetch the member list.
    """

    peer_urls: tuple[str, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class RestartDecision:
    """The startup decision to resume from an existing Raft log, as the member `identity` that is stored in the data
    directory.
    """

    identity: NodeIdentity


@dataclass(frozen=True, slots=True, kw_only=True)
class BootstrapResult:
    """Everything that a node has determined at startup about its identity and its cluster, as needed to build the
    `RaftDriver`.

    `path` says how the node starts: "start" (a new cluster), "join" or "restart". `notes` are messages to log. After a
    join, `key_id` identifies the cluster's secret key, if it has a key yet, and `requires_tls` says whether members
    must present certificates.
    """

    path: StartPath
    identity: NodeIdentity
    cluster: Cluster
    bootstrap: tuple[Member, ...] = ()
    expected_membership: Cluster | None = None
    notes: tuple[str, ...] = ()
    key_id: str = ""
    requires_tls: bool = False
    is_identity_stored: bool = False


AdmissionWaiter = Callable[
    [BootstrapConfig, NewClusterDecision | JoinDecision, NodeIdentity | None], Awaitable[BootstrapResult]
]
"""Waits until a node without a log may start. The identity is that of an earlier start which wrote no log."""


def decide_start_mode(
    config: BootstrapConfig,
    *,
    identity: NodeIdentity | None,
    has_log: bool,
    is_removed: bool = False,
    joined: Cluster | None = None,
    asked_to_join: bool = False,
) -> NewClusterDecision | JoinDecision | RestartDecision:
    """Decide whether a starting node creates a new cluster, joins an existing cluster, or restarts from its Raft log.

    The keyword arguments describe the data directory. `is_removed` says that its member was removed from the cluster.
    `joined` is the member list saved by an earlier join; a node that stopped before storing any Raft entry joins again.
    `asked_to_join` says that a join was begun, which rules out creating a cluster. Raises RestartError, BootstrapError,
    MemberRemovedError or MembershipError if the node must not start.
    """
    require_directory_of_member(config.name, identity, is_removed=is_removed)
    if has_log:
        if identity is None:
            raise RestartError("the data directory has a log but no identity.json, so its member is unknown")
        return RestartDecision(identity=identity)
    if identity is not None and joined is not None:
        others = [member for member in joined if member.id != identity.member_id]
        return JoinDecision(peer_urls=tuple(url for member in others for url in member.peer_urls))
    if not config.is_new or (asked_to_join and config.joins_by_itself):
        if not config.other_peer_urls:
            raise BootstrapError(
                "initial-cluster names no other member to join",
                hint="List all members of the cluster in initial-cluster, including this node.",
            )
        return JoinDecision(peer_urls=tuple(config.other_peer_urls))
    if asked_to_join:
        raise BootstrapError(
            f"a join was interrupted in this data directory, so a cluster may have added {config.name}",
            hint="Repeat kingbus join. To start a new cluster instead, use an empty data-dir.",
        )
    decision = _decide_new_cluster_membership(config)
    if identity is not None and identity.member_id != decision.member.id:
        raise RestartError(
            f"the data directory belongs to member {identity.member_id:x}, but the settings name "
            f"and initial-cluster give this node the member id {decision.member.id:x}",
            hint="Set data-dir to this member's own directory, or to an empty directory.",
        )
    return decision


def require_directory_of_member(name: str, identity: NodeIdentity | None, *, is_removed: bool) -> None:
    """Raise MemberRemovedError if the data directory's member was removed from the cluster, or RestartError if the
    directory belongs to a member other than `name`.
    """
    if is_removed:
        raise MemberRemovedError(f"{name} was removed from the cluster")
    if identity is not None and identity.name != name:
        raise RestartError(
            f"the data directory belongs to {identity.name!r}, the configuration is for {name!r}",
            hint="Set data-dir to this member's own directory, or to an empty directory.",
        )


def _decide_new_cluster_membership(config: BootstrapConfig) -> NewClusterDecision:
    cluster = Cluster.initial(config.initial_cluster)
    names = [name for name, _ in config.initial_cluster]
    urls = [url for member in cluster for url in member.peer_urls]
    for what, found in (("name", names), ("peer URL", urls)):
        repeated = sorted({each for each in found if found.count(each) > 1})
        if repeated:
            raise BootstrapError(f"the setting initial-cluster lists the {what} {repeated[0]} more than once")
    member = cluster.named(config.name)
    if member is None:
        raise BootstrapError(f"initial-cluster does not name this member, {config.name}")
    own = normalize_urls([config.peer_url])[0]
    if own not in member.peer_urls:
        raise BootstrapError(
            f"initial-cluster gives {config.name} the URL {', '.join(member.peer_urls)}, peer-url says {own}"
        )
    return NewClusterDecision(cluster=cluster, member=member)


async def choose_start_path(
    config: BootstrapConfig,
    directory: DataDirectory,
    *,
    members: record_pb2.Members | None,
    wait_for_admission: AdmissionWaiter,
    ask: ClusterInfoFetcher = fetch_cluster_info,
) -> BootstrapResult:
    """Decide whether this node creates a cluster, joins a cluster or restarts, and verify that with the other members.

    Nothing is written: call `store_identity` next, and only then open the Raft log. `members` is the member list stored
    in the node's database. Raises the same errors as `decide_start_mode`.
    """
    if path_exists(directory.path / LOST_LOG_MARKER_FILE):
        raise emptied_directory_error(config.name)
    torn, identity = directory.has_torn_log, directory.identity
    joined = read_membership_saved_at_join(directory)
    decision = decide_start_mode(
        config,
        identity=identity,
        # If a crash interrupted the very first write to the Raft log, a node that joined an existing cluster restarts
        # from that partial log. A founding member of a new cluster starts from scratch instead.
        has_log=directory.has_log or (torn and (joined is not None or not config.is_new)),
        is_removed=has_member_removed_marker(directory),
        joined=joined,
        asked_to_join=path_exists(directory.path / MEMBERS_AT_JOIN_FILE),
    )
    if isinstance(decision, RestartDecision):
        return await _prepare_restart(config, decision, members, joined, ask)
    if members is not None:
        raise RestartError(
            "the data directory has a member's database, but its log is empty",
            hint=f"Restore the log, or replace the member: {_member_replace_command(config.name)}",
        )
    if torn and identity is not None and isinstance(decision, NewClusterDecision):
        # The unfinished first write shows that this founder was admitted, and has never voted.
        return replace(prepare_founder(decision, log_id=identity.log_id), is_identity_stored=True)
    prepared = await wait_for_admission(config, decision, identity)
    admitted = prepared.identity
    directory.require_matching_identity(member_id=admitted.member_id, cluster_id=admitted.cluster_id)
    return prepared


async def store_identity(directory: DataDirectory, prepared: BootstrapResult, runner: ThreadRunner) -> None:
    """Write the identity file of a node that was just admitted.

    A joining node first saves the cluster's membership to a file, for use until its Raft log contains the membership.
    """
    if prepared.is_identity_stored:
        return
    if prepared.path == "join":
        assert prepared.expected_membership is not None
        members = prepared.expected_membership.to_record().SerializeToString()
        await runner(directory.write_file, MEMBERS_AT_JOIN_FILE, members)
    await runner(directory.replace_identity, prepared.identity)


def prepare_founder(decision: NewClusterDecision, *, log_id: int) -> BootstrapResult:
    """Build the start of a node that begins its log with one entry for each founder."""
    cluster = decision.cluster
    return BootstrapResult(
        path="start",
        identity=_build_node_identity(decision.member, cluster, log_id=log_id),
        cluster=cluster.emptied(),
        bootstrap=cluster.members,
        expected_membership=replace(cluster, index=len(cluster)),
    )


def prepare_joiner(member: Member, answer: ClusterInfoReply) -> BootstrapResult:
    """Build the start of a node that gets its whole log from the cluster that `answer` describes."""
    return BootstrapResult(
        path="join",
        identity=_build_node_identity(member, answer.cluster, log_id=answer.log_id, origin_id=answer.origin_id),
        cluster=answer.cluster.emptied(),
        expected_membership=answer.cluster,
        key_id=answer.key_id,
        requires_tls=answer.requires_tls,
    )


def _build_node_identity(member: Member, cluster: Cluster, *, log_id: int, origin_id: int = 0) -> NodeIdentity:
    return NodeIdentity(
        name=member.name,
        member_id=member.id,
        cluster_id=cluster.cluster_id,
        origin_id=origin_id,
        log_id=log_id,
        created=datetime.now(tz=UTC).isoformat(timespec="seconds"),
    )


def describe_join_mismatch(config: BootstrapConfig, member: Member, cluster: Cluster) -> str:
    """Say how `peer-url` or `initial-cluster` conflicts with the cluster that lists this node, or return ""."""
    own = normalize_url(config.peer_url)
    problems = []
    if own not in member.peer_urls:
        problems.append(f"peer-url is {own}, the cluster has {config.name} at {', '.join(member.peer_urls)}")
    # Compare the setting initial-cluster with the real membership, unless this node replaces a removed member. A
    # replacement reuses the old member's configuration, which may be outdated.
    if config.lists_all_members and config.name not in cluster.removed_names:
        problems += _initial_cluster_differences(config, cluster)
    return "; ".join(problems)


def _initial_cluster_differences(config: BootstrapConfig, cluster: Cluster) -> list[str]:
    """Return one message for each difference between initial-cluster and the real membership."""
    problems = []
    named = {name: normalize_urls(urls) for name, urls in config.initial_cluster}
    for name, urls in named.items():
        known = cluster.named(name)
        if known is None:
            problems.append(f"initial-cluster names {name}, which the cluster does not have")
        elif set(urls) != set(known.peer_urls):
            problems.append(
                f"initial-cluster gives {name} the URL {', '.join(urls)}, the cluster has {', '.join(known.peer_urls)}"
            )
    problems += [
        f"the cluster's member {known.name} ({', '.join(known.peer_urls)}) is missing in initial-cluster"
        for known in cluster
        if known.name not in named
    ]
    return problems


async def _prepare_restart(
    config: BootstrapConfig,
    decision: RestartDecision,
    members: record_pb2.Members | None,
    joined: Cluster | None,
    ask: ClusterInfoFetcher,
) -> BootstrapResult:
    identity = decision.identity
    notes = ["there is a log on disk, so initial-cluster and initial-cluster-state are ignored"]
    cluster = Cluster(cluster_id=identity.cluster_id)
    if members is not None:
        cluster = Cluster.from_record(members)
        if cluster.cluster_id != identity.cluster_id:
            if cluster.cluster_id in identity.former_ids:
                raise RestartError(
                    "the recovery of this member as a new cluster is incomplete",
                    hint="Repeat it: kingbus storage recover --force-new-cluster",
                )
            raise RestartError(
                f"the node's database is of cluster {cluster.cluster_id:x}, but its data "
                f"directory belongs to cluster {identity.cluster_id:x}"
            )
    if identity.member_id in cluster.removed:
        raise MemberRemovedError(f"{identity.name} was removed from the cluster")
    own = cluster.get(identity.member_id)
    url = normalize_urls([config.peer_url])[0]
    if own is not None and url not in own.peer_urls:
        await _require_new_peer_url_registered(identity, config, own, cluster, ask)
        notes.append(f"peer-url {url} was set in the cluster while this member was down")
    return BootstrapResult(
        path="restart",
        identity=identity,
        cluster=cluster,
        expected_membership=joined if joined is not None and joined.index > cluster.index else None,
        notes=tuple(notes),
        is_identity_stored=True,
    )


def read_membership_saved_at_join(directory: DataDirectory) -> Cluster | None:
    """Read the member list that was saved in the data directory when this node joined its cluster.
    Return None if the file is missing or unreadable, or does not list this node.

    A node can normally do without the file, because the leader contacts it. But a node that was removed meanwhile needs
    these addresses to learn of its removal.
    """
    identity = directory.identity
    if identity is None:
        return None
    try:
        record = record_pb2.Members.FromString((directory.path / MEMBERS_AT_JOIN_FILE).read_bytes())
        cluster = Cluster.from_record(record)
    except OSError, ValueError, DecodeError, KingbusError:
        return None
    fits = cluster.cluster_id == identity.cluster_id and identity.member_id in cluster
    return cluster if fits else None


async def _require_new_peer_url_registered(
    identity: NodeIdentity, config: BootstrapConfig, own: Member, cluster: Cluster, ask: ClusterInfoFetcher
) -> None:
    """When a node restarts with a changed `peer-url`, raise RestartError unless another member confirms that the
    cluster has registered the new URL. The others may have moved too, so those of `initial-cluster` are asked as well.
    """
    url = normalize_url(config.peer_url)
    recorded = [each for m in cluster if m.id != identity.member_id for each in m.peer_urls]
    listed = [each for name, urls in config.initial_cluster if name != identity.name for each in normalize_urls(urls)]
    others = list(dict.fromkeys([*recorded, *listed]))
    for answer in (await fetch_cluster_info_from_members(others, ask)).values():
        known = answer.cluster.get(identity.member_id)
        if answer.cluster.cluster_id == identity.cluster_id and known and url in known.peer_urls:
            return
    raise RestartError(
        f"peer-url is {url}, but the cluster knows {identity.name} at {', '.join(own.peer_urls)}",
        hint="On a clone of that member's machine, disable kingbus. If the member has moved, tell the cluster first: "
        f"kingbus member update {format_shell_arguments(identity.name, peer_url=url)}",
    )


async def fetch_cluster_info_from_members(urls: Sequence[str], ask: ClusterInfoFetcher) -> dict[str, ClusterInfoReply]:
    """Fetch the cluster's member list from all `urls` concurrently, and return the replies by URL.
    Members that fail to answer are left out.
    """

    async def one(url: str) -> ClusterInfoReply | None:
        try:
            return await ask(url)
        except TransportError, KingbusError:
            return None

    return await run_for_each(urls, one)


def has_member_removed_marker(directory: DataDirectory) -> bool:
    """Return whether the data directory has the marker file which says that its node was removed from the cluster."""
    return path_exists(directory.path / NODE_REMOVED_MARKER_FILE)


def emptied_directory_error(name: str) -> BootstrapError:
    """Build the error for a directory with `LOST_LOG_MARKER_FILE`, whose member voted again after losing its log."""
    return BootstrapError(
        f"the log says that {name} has taken part in the cluster before, but its data directory was empty",
        hint="If most members have lost their data, stop them and follow 'A lost majority' in the manual. Otherwise "
        "this member needs a new member id, since it has lost its record of Raft votes. Run this at another "
        f"member, then start the node again: {_member_replace_command(name)}",
    )


def _member_replace_command(name: str) -> str:
    return f"kingbus member replace {format_shell_arguments(name)}"


def write_member_removed_marker(directory: DataDirectory, *, told_by: int) -> None:
    """Write a marker file into the data directory of a node that was removed from the cluster, so that the node never
    starts from it again. `told_by` is the member that reported the removal. Does blocking I/O.
    """
    note = {"removed": datetime.now(tz=UTC).isoformat(timespec="seconds"), "told_by": f"{told_by:x}"}
    directory.write_file(NODE_REMOVED_MARKER_FILE, (json.dumps(note) + "\n").encode())
