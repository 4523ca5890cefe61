"""Forces a new cluster after a majority was lost: one member becomes its only voter.

Its log and relay state are kept. Changes that remove every other member are appended to the log, as if a last leader
had proposed them: a node that joins later, and replays the log or gets a snapshot, ends with the same membership.
Uncommitted entries are committed with them, because the lost majority may have acknowledged them.

Each step is durable before the next, and an interrupted attempt is repeated as a whole:

    identity   names the new cluster and the former one; from here on no node starts
    log        one write: the changes, and a hard state that commits everything
    database   gets the membership of the new cluster; only now can the node start

The member keeps its id, so its listener stays configured; the other ids are never used again. Segments keep the cluster
id under which they were written, and `NodeIdentity.former_ids` says that they belong here. The relay's server id and
uuid, known to replicas and the source, are derived from `NodeIdentity.origin_id`, which stays the same and is passed to
nodes that join. This module must not depend on who requested this, or on what the entries mean.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace

from kingbus.base.membership.cluster import ChangeKind, Cluster, MemberChange
from kingbus.cluster.node.changes import apply_conf_change_entry, to_conf_change
from kingbus.cluster.node.errors import RestartError
from kingbus.cluster.storage.directory import DataDirectory, NodeIdentity
from kingbus.cluster.storage.log import RaftLogStore, RaftLogWriteRequest
from kingbus.cluster.storage.state_store import StateStore
from kingbus.raft.types import ConfChangeV2, Entry, EntryType, HardState

LOG_READ_BATCH_BYTES = 4 << 20


@dataclass(frozen=True, slots=True, kw_only=True)
class SurvivingMember:
    """The Raft state on disk of the stopped member from which `kingbus storage recover --force-new-cluster` builds a
    new one-member cluster.

    `cluster` is the member list as of the member's last log entry. `has_interrupted_attempt` is true if an earlier run
    of that command did not finish.
    """

    identity: NodeIdentity
    cluster: Cluster
    hard_state: HardState
    first_index: int
    last_index: int
    last_term: int
    applied: int
    has_interrupted_attempt: bool

    @property
    def is_only_member(self) -> bool:
        """Whether this member is already the cluster's only member and voter, so that there is no need to force a new
        cluster.
        """
        own = self.identity.member_id
        return {member.id for member in self.cluster} == {own} and self.cluster.voters == (own,)


def examine(identity: NodeIdentity, database: StateStore, log: RaftLogStore) -> SurvivingMember:
    """Read the member list and Raft state of a stopped member, before `--force-new-cluster` turns it into a new
    cluster. Does blocking I/O, and changes nothing.

    Raises RestartError if the member's Raft log and database are inconsistent.
    """
    members, applied = database.members(), database.applied()
    if applied > log.last_index():
        raise RestartError(
            f"the log ends at index {log.last_index()}, although the database has applied "
            f"entries up to {applied}: entries are missing from the log",
            hint="The log was damaged or replaced. Recover another member, if possible.",
        )
    cluster = Cluster(cluster_id=identity.cluster_id)
    begin = log.first_index()
    unfinished = False
    if members is not None:
        cluster = Cluster.from_record(members)
        unfinished = cluster.cluster_id in identity.former_ids
        if cluster.cluster_id != identity.cluster_id and not unfinished:
            raise RestartError(
                f"the node's database is of cluster {cluster.cluster_id:x}, but its data "
                f"directory belongs to cluster {identity.cluster_id:x}"
            )
        begin = max(begin, applied + 1)
    for entry in read_entries_from(log, begin):
        if entry.type is not EntryType.NORMAL:
            _, cluster, _ = apply_conf_change_entry(entry, cluster)
    hard_state, _ = log.initial_state()
    return SurvivingMember(
        identity=identity,
        cluster=cluster,
        hard_state=hard_state,
        first_index=log.first_index(),
        last_index=log.last_index(),
        last_term=log.term(log.last_index()),
        applied=applied,
        has_interrupted_attempt=unfinished,
    )


def read_entries_from(log: RaftLogStore, begin: int) -> Iterator[Entry]:
    last = log.last_index()
    while begin <= last:
        found = log.read(begin, last + 1, LOG_READ_BATCH_BYTES)
        yield from found
        begin = found[-1].index + 1


def plan_single_voter_entries(survivor: SurvivingMember) -> list[Entry]:
    """Return the Raft configuration entries that remove all other members, so that the surviving member becomes the
    only voter. The list is empty if that is already so.

    Raises RestartError if the survivor's own log says that it was removed.
    """
    cluster, index = survivor.cluster, survivor.last_index
    term = max(survivor.hard_state.term, survivor.last_term) + 1
    entries: list[Entry] = []

    def add(change: ConfChangeV2) -> None:
        nonlocal cluster, index
        index += 1
        entry = Entry(term, index, EntryType.CONF_CHANGE_V2, change.encode())
        _, after, refusal = apply_conf_change_entry(entry, cluster)
        assert refusal is None, refusal
        cluster = after
        entries.append(entry)

    if cluster.is_joint:
        add(ConfChangeV2())
    own = cluster.get(survivor.identity.member_id)
    if own is None:
        raise RestartError(
            f"according to its own log, {survivor.identity.name} is no longer a member of the cluster",
            hint="Recover another member.",
        )
    if own.learner:
        add(to_conf_change(MemberChange(kind=ChangeKind.PROMOTE, member=own)))
    for member in cluster:
        if member.id != own.id:
            add(to_conf_change(MemberChange(kind=ChangeKind.REMOVE, member=member)))
    return entries


def convert_to_new_cluster(
    survivor: SurvivingMember, directory: DataDirectory, database: StateStore, log: RaftLogStore, *, cluster_id: int
) -> None:
    """After the majority of a cluster is lost, rewrite the surviving member's identity file, Raft log and database so
    that it forms a new one-member cluster. Does blocking I/O.

    `cluster_id` is the new cluster's id, unless an interrupted attempt has already chosen an id. Raises RestartError or
    a storage error, after which the call can safely be repeated.
    """
    changes = plan_single_voter_entries(survivor)
    identity = survivor.identity
    if not survivor.has_interrupted_attempt:
        assert cluster_id not in {0, identity.cluster_id, *identity.former_ids}
        identity = replace(
            identity,
            cluster_id=cluster_id,
            origin_id=identity.original_cluster_id,
            former_ids=(*identity.former_ids, identity.cluster_id),
        )
        directory.replace_identity(identity)
    _append_committed_conf_changes(log, changes, survivor, member_id=identity.member_id)
    members = database.members()
    cluster = Cluster.from_record(members) if members is not None else Cluster(cluster_id=0)
    cluster = replace(cluster, cluster_id=identity.cluster_id)
    database.replace_members(cluster.to_record())


def _append_committed_conf_changes(
    log: RaftLogStore, changes: Sequence[Entry], survivor: SurvivingMember, *, member_id: int
) -> None:
    last = changes[-1] if changes else None
    term = last.term if last is not None else max(survivor.hard_state.term, survivor.last_term)
    end = last.index if last is not None else survivor.last_index
    # Record a Raft vote for this member itself, as if it had been elected in the term of the appended entries. That is
    # safe, because it is the only member of the new cluster.
    vote = member_id if last is not None else survivor.hard_state.vote
    write = RaftLogWriteRequest(entries=changes, hard_state=HardState(term, vote, end))
    log.write(write)
    log.publish(write)
