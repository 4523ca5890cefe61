"""A node without Raft: what is proposed is applied at once to a real RelayState.

Two of them joined by `FakeTransport` stand for a leader and a follower.
"""

import functools
import time
from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any

import trio

from kingbus.admin.api.errors import ConflictError, UnavailableError
from kingbus.admin.channels.source import SourceOperations
from kingbus.admin.files.storage import RaftLogInspectionOperations
from kingbus.admin.health.report import AdminPortProbes
from kingbus.admin.http.page.events import collect_audit_words
from kingbus.admin.keys.cluster_key import KeyAndCertificateAnnouncer
from kingbus.admin.keys.rotation import KeyRotationOperations
from kingbus.admin.service.additions import Additions
from kingbus.admin.service.operations import AdminOperationRegistry, NodeServices
from kingbus.admin.status.cluster_status import STATUS_RPC_METHOD as STATUS_METHOD
from kingbus.admin.status.history import HISTORY_RPC_METHOD as HISTORY_METHOD
from kingbus.admin.status.models import MeasuresData
from kingbus.admin.status.node_health import NodeHealthCallbacks
from kingbus.archive.errors import ArchiveEncryptionKeyError
from kingbus.base.membership.cluster import ChangeKind, Cluster, MemberChange
from kingbus.base.membership.member import Member, derive_member_id
from kingbus.base.metrics import ReceiverMetrics
from kingbus.base.pb.command_pb2 import ServerConfig, SourceConfig, User
from kingbus.base.pb.record_pb2 import FileRow
from kingbus.base.problems import Problem
from kingbus.base.security.authority import AuthorityLineage, TrustedAuthorities
from kingbus.base.security.secrets import ClusterKeyring
from kingbus.base.tasks import BroadcastNotification
from kingbus.cluster.node.errors import JoiningNodeUnreachableError, NotLeaderError
from kingbus.cluster.node.lag import MemberLag
from kingbus.cluster.node.status import NodeStatus, PeerStatus, SnapshotCatchUpProgress
from kingbus.cluster.storage.at_rest import LogEncodingStatus
from kingbus.daemon.features import Node, load_features
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.protocol.errors import MySQLError
from kingbus.mysql.servers.errors import SourceDownError, SourceRefusedError, SourceUnreachableError
from kingbus.mysql.servers.server_info import SourceInfo
from kingbus.relay.log.file_content import OffsetPastFileEndError
from kingbus.relay.replicas.connections import ReplicaStatus
from kingbus.relay.retention.purger import ReplicaPurgeForecast, UnknownBinlogFileError
from kingbus.relay.source.choice.candidates import SourceCandidateChecker
from kingbus.relay.source.choice.inputs import SourceDecisionContext
from kingbus.relay.source.choice.inquiry import SourceExaminer
from kingbus.relay.source.choice.logins import SourceLoginParameters
from kingbus.relay.source.choice.ranking import PromotionAssessment
from kingbus.relay.source.host import ReceiverHost
from kingbus.relay.source.monitor.monitor import ReplicationConnectionState
from kingbus.relay.source.reach.monitor import PROBE_RPC_METHOD as REACH_METHOD
from kingbus.relay.source.spare import SpareSourceConnectionPool
from kingbus.relay.source.start_check import StartCheck
from kingbus.relay.state import command as codec
from kingbus.relay.state.relay_state import RelayState
from kingbus.transport.call import BODY_BYTES_MAX
from kingbus.transport.errors import PeerUnreachableError
from tests.support.replicas.served_properties import MemorySource

PEER_URLS = {"n1": "http://127.0.0.1:5001", "n2": "http://127.0.0.1:5002"}
ELECTION_SECONDS = 0.05


@dataclass
class FakeStatus:
    member_id: int
    role: str
    leader_id: int
    applied: int
    term: int = 3
    first_index: int = 1
    catch_up: SnapshotCatchUpProgress | None = None

    up: frozenset[int] = frozenset()
    peers: dict[int, PeerStatus] = field(default_factory=dict)

    is_installing = NodeStatus.is_installing
    is_displaced = NodeStatus.is_displaced
    is_unreached = NodeStatus.is_unreached

    @property
    def committed(self) -> int:
        return self.applied

    @property
    def last_index(self) -> int:
        return self.applied

    is_peer_silent = NodeStatus.is_peer_silent


@dataclass
class Shared:
    """The log that all fake nodes share: applied everywhere at once."""

    cluster: Cluster
    leader_id: int
    state: RelayState = field(default_factory=RelayState)
    index: int = 10
    changes: int = 0
    """Commands but for the audit's, which notes refused requests, too."""
    nodes: dict[int, FakeNode] = field(default_factory=dict)


@dataclass
class Applied:
    index: int

    async def applied(self) -> None:
        return


@dataclass
class FakeLag:
    value: MemberLag = field(default_factory=MemberLag)

    def now(self) -> MemberLag:
        return self.value


class FakePeers(dict[int, PeerStatus]):
    def active(self) -> list[int]:
        return list(self)


class FakeNode:
    is_behind_known_membership = False
    applied = known_commit = 0

    def __init__(self, shared: Shared, name: str) -> None:
        self.shared = shared
        member = shared.cluster.named(name)
        assert member is not None
        self.id = self.member_id = member.id
        self.catch_up: SnapshotCatchUpProgress | None = None
        self.peers: dict[int, PeerStatus] = FakePeers()
        self.membership = FakeMembership(self)
        self.handover = FakeHandover(self)
        self.channels = {0: self}
        self.lag = FakeLag()
        self.source_changed = BroadcastNotification()
        shared.nodes[self.id] = self

    @property
    def cluster(self) -> Cluster:
        return self.shared.cluster

    @property
    def leader_id(self) -> int:
        return self.shared.leader_id

    @property
    def leadership(self) -> FakeNode:
        return self

    @property
    def is_ready(self) -> bool:
        return self.shared.leader_id == self.id

    @property
    def term(self) -> int:
        return int(self.is_ready)

    @property
    def state(self) -> RelayState:
        return self.shared.state

    @property
    def applied_index(self) -> int:
        return self.shared.index

    def digest(self) -> str:
        return self.state.digest()

    def status(self) -> FakeStatus:
        role = "leader" if self.is_ready else "follower"
        return FakeStatus(
            self.id,
            role,
            self.shared.leader_id,
            self.shared.index,
            catch_up=self.catch_up,
            peers=self.peers,
            up=frozenset(self.shared.nodes),
        )

    def must_lead(self) -> None:
        if not self.is_ready:
            raise NotLeaderError(self.shared.leader_id)

    async def propose(self, data: bytes) -> Applied:
        self.must_lead()
        self.shared.index += 1
        command, _ = codec.decode_command(data)
        self.shared.changes += command.WhichOneof("kind") != "audit"
        self.shared.state.apply(self.shared.index, command)
        for node in self.shared.nodes.values():
            node.source_changed.notify_all_waiters()
        return Applied(self.shared.index)

    async def read_index(self) -> int:
        if not self.shared.leader_id:
            raise NotLeaderError(0)
        return self.shared.index

    async def wait_until_index_applied(self, index: int) -> None:
        assert index <= self.shared.index

    def change(self, kind: ChangeKind, member: Member) -> None:
        self.must_lead()
        self.shared.index += 1
        self.shared.cluster = self.cluster.apply(self.shared.index, MemberChange(kind=kind, member=member))


class FakeHandover:
    def __init__(self, node: FakeNode) -> None:
        self._node = node

    async def transfer(self, member_id: int | None) -> int:
        node = self._node
        node.must_lead()
        others = [member.id for member in node.cluster if member.id != node.id]
        node.shared.leader_id = member_id or others[0]
        return node.shared.leader_id


class FakeMembership:
    def __init__(self, node: FakeNode) -> None:
        self._node = node

    async def add(
        self,
        name: str,
        peer_urls: Sequence[str],
        admin_urls: Sequence[str] = (),
        *,
        learner: bool = False,
        promote: bool = False,
    ) -> Member:
        member = Member(
            id=derive_member_id(name, peer_urls, index=self._node.shared.index),
            name=name,
            peer_urls=tuple(peer_urls),
            admin_urls=tuple(admin_urls),
            learner=learner,
            promote=promote,
        )
        self._node.change(ChangeKind.ADD, member)
        return member

    async def promote(self, member_id: int) -> None:
        self._node.change(ChangeKind.PROMOTE, self._node.cluster.require(member_id))

    async def check_removal(self, member_id: int) -> None:
        self._node.must_lead()
        cluster = self._node.cluster
        cluster.check(MemberChange(kind=ChangeKind.REMOVE, member=cluster.require(member_id)))

    async def remove(self, member_id: int) -> None:
        self._node.change(ChangeKind.REMOVE, self._node.cluster.require(member_id))

    async def replace(
        self, member_id: int, name: str, peer_urls: Sequence[str] = (), admin_urls: Sequence[str] = ()
    ) -> Member:
        if peer_urls:
            index = self._node.shared.index
            member = Member(
                id=derive_member_id(name, peer_urls, index=index),
                name=name,
                peer_urls=tuple(peer_urls),
                admin_urls=tuple(admin_urls),
            )
        else:
            member = self._node.cluster.find(name).promoted()
        self._node.must_lead()
        self._node.shared.index += 2
        change = MemberChange(kind=ChangeKind.REPLACE, member=member, replaced=member_id)
        joint = self._node.cluster.apply(self._node.shared.index - 1, change)
        self._node.shared.cluster = joint.left(self._node.shared.index)
        return member

    async def update(self, member_id: int, peer_urls: Sequence[str]) -> None:
        member = replace(self._node.cluster.require(member_id), peer_urls=tuple(peer_urls))
        self._node.change(ChangeKind.UPDATE, member)


@dataclass
class FakeReceiverStatus:
    status: str = "stopped"
    error: str = ""
    error_code: str = ""
    address: str = ""
    seconds_behind_source: int | None = None
    semi_sync_active: bool = False
    acknowledged_position: tuple[str, int] = ("", 0)
    received_until_source_time: float | None = None
    clock_difference: float | None = None
    source_keeps_seconds: int = 0
    is_retention_measured: bool = False
    source_has_older_log: bool | None = None
    hung_commits: None = None
    is_encrypted: bool | None = None
    decision_code: str = ""
    hint: str = ""
    choice: Any = None
    problems: tuple[Any, ...] = ()
    commits_are_safe: bool | None = None


class FakeComparison(SourceCandidateChecker):
    """If something is `known`, it tells that of the servers that it is asked for; one state a time, if it has some more
    `later`.
    """

    def __init__(self, **parts: Any) -> None:
        super().__init__(**parts)
        self.asked: list[list[str]] = []
        self.known: list[PromotionAssessment] = []
        self.later: list[list[PromotionAssessment]] = []

    async def rank_failover_candidates(
        self, logins: Iterable[SourceLoginParameters], context: SourceDecisionContext, *, reads_ddl: bool = False
    ) -> list[PromotionAssessment]:
        self.asked.append([each.address for each in logins])
        if not self.known:
            return await super().rank_failover_candidates(logins, context)
        found = [each for each in self.known if each.address in self.asked[-1]]
        if self.later:
            self.known = self.later.pop(0)
        return found


class FakeConnection:
    """To a server that is only its facts."""

    def __init__(self, info: SourceInfo) -> None:
        self._info = info
        self.address = info.address

    async def extra_port(self) -> int:
        return 0

    async def run_queries_in_thread(self, _ask: object) -> None:
        raise SourceUnreachableError("this server answers no queries")

    async def exceeds_max_connections(self) -> bool:
        return False

    async def ask(self, **_: object) -> SourceInfo:
        return self._info

    async def gtid_sets(self) -> tuple[GtidSet, GtidSet, GtidSet]:
        return self._info.gtid_executed, self._info.gtid_purged, self._info.gtid_owned

    async def server_uuid(self) -> str:
        return self._info.server_uuid

    async def query_start_time(self) -> int:
        return 0

    async def is_read_only(self) -> bool:
        return self._info.read_only

    async def replication(self, _files: object) -> str:
        return self._info.replication

    async def register(self, **_: object) -> None:
        pass

    async def start_dump(self, _command: int, _body: bytes) -> None:
        raise SourceUnreachableError("this server has no binary log")

    def close(self) -> None:
        pass


class FakeReceiver:
    """It pulls nothing, but asks and decides as the real one does."""

    def __init__(self, node: FakeNode, secret: ClusterKeyring | None = None) -> None:
        self._node = node
        self.settings_lock = trio.Lock()
        self.session = ReplicationConnectionState(failures=1)
        self.connects = True
        """Whether a session with a chosen source begins at once."""
        self.attached: set[str] = set()
        host = ReceiverHost(
            node=node,
            relay=node,
            lowest_version=lambda: node.state.highest_common_format_version(node.state.members),
            identity=FakeIdentity(),
            secret=lambda: secret,
            attached=lambda: self.attached,
            connect=self._connect,
        )
        self.inquiry = SourceExaminer(host)
        self.records = self.inquiry.records
        self.spare = SpareSourceConnectionPool(self.inquiry, ReceiverMetrics(""))
        self.candidates = self.comparison = FakeComparison(relay=node, inquiry=self.inquiry, records=self.records)
        self.start_check = StartCheck(self.inquiry)
        self.now = FakeReceiverStatus()
        self.refusal = ""
        self.checked: list[tuple[str, str]] = []
        self.binlog_size = 0
        self.holds = 0
        self.halts: Callable[[], Awaitable[None]] = trio.lowlevel.checkpoint
        self.network: Callable[[], Awaitable[None]] = trio.lowlevel.checkpoint
        """Each login awaits this first."""
        self.servers: dict[str, Callable[[], SourceInfo | None]] = {}
        """What is at an address now, None if nothing answers; `info` at all others."""
        self.info = SourceInfo(
            address="10.0.0.10:3306",
            version="9.7.4",
            server_id=12,
            server_uuid="50b5308f-e4f4-11f1-a9f2-02fc00000002",
            gtid_mode="ON",
            has_binlog=True,
            gtid_executed=GtidSet(),
            gtid_purged=GtidSet(),
            checksum="CRC32",
            clock=0,
        )

    def expect_password_change(self, _config: SourceConfig) -> None:
        pass

    def status(self) -> FakeReceiverStatus:
        return self.now

    @contextmanager
    def suspend_replication(self) -> Iterator[None]:
        self.holds += 1
        try:
            yield
        finally:
            self.holds -= 1
            choice = self._node.state.choice
            if choice is not None and choice.is_new:
                self.now.address = choice.address
                self.now.status = "running" if self.connects else "connecting"

    async def wait_until_suspended(self) -> None:
        assert self.holds
        await self.halts()

    start_progress_at = float("-inf")

    @property
    def source_heard_at(self) -> float:
        return trio.current_time() - self.get_session_state().source_silence_seconds

    @property
    def is_suspended(self) -> bool:
        return self.holds > 0

    async def wait_for_change(self) -> None:
        await trio.sleep(0.05)

    def seconds_source_ran_unseen(self) -> float:
        return 0.0

    def last_poll(self, _address: str) -> None:
        return None

    def get_session_state(self) -> ReplicationConnectionState:
        return self.session

    def reconnect_if_source_was_down(self) -> None:
        pass

    def note_made_writable(self, _address: str) -> None:
        pass

    async def _connect(self, address: str, *, password: Any, **_: object) -> FakeConnection:
        self.checked.append((address, password.reveal()))
        await self.network()
        if self.refusal:
            raise SourceRefusedError(self.refusal)
        info = self.servers.get(address, lambda: self.info)()
        if info is None:
            raise SourceDownError(f"{address}: connection refused")
        return FakeConnection(replace(info, address=address, max_binlog_size=self.binlog_size))

    async def query_server_info(self, config: SourceConfig, password: str) -> SourceInfo:
        return await self.candidates.query_server_info(config, password)


class FakePurger:
    """Notes what it is asked for; holds the files that it is given."""

    def __init__(self, attached: dict[int, list[str]]) -> None:
        self._attached = attached
        self.asked: list[str | float] = []
        self.held: set[str] = set()
        self.lost: list[ReplicaPurgeForecast] = []

    def seen(self) -> list[ReplicaPurgeForecast]:
        return self.lost

    async def fetch_attached_replicas(self, channel: int) -> list[str]:
        return self._attached.get(channel, [])

    async def would_cut_off(self, _wanted: str | float, *, channel: int = 0) -> list[ReplicaPurgeForecast]:
        return [each for each in self.lost if each.retention_need.channel == channel]

    @property
    def replicas(self) -> FakePurger:
        return self

    async def purge_to(self, name: str, *, channel: int = 0) -> None:
        if name not in self.held:
            raise UnknownBinlogFileError(f"no such file: {name}")
        self.asked.append(name)

    async def purge_before(self, seconds: float, *, channel: int = 0) -> None:
        self.asked.append(seconds)


class FakeListener:
    """Stores through the operations as the real one does; `taken` addresses are in use."""

    source_access = None

    def __init__(self, node: FakeNode) -> None:
        self._node = node
        self.operations: AdminOperationRegistry | None = None
        self.is_running = False
        self.is_moving_replicas_away = False
        self.attached: list[ReplicaStatus] = []
        self.taken: set[str] = set()

    def replicas(self) -> list[ReplicaStatus]:
        return self.attached

    async def start(self, address: str, user: str, password: str, *, admin: bool = False) -> None:
        assert self.operations is not None
        if address in self.taken:
            raise ConflictError(f"listen on {address}: address already in use")
        rights = ["replication", "admin"] if admin else ["replication"]
        users = [User(name=user, native_verifier=bytes(len(password)), rights=rights)]
        config = ServerConfig(member_id=self._node.id, started=True, address=address, users=users)
        await self.operations.servers.store(config)
        self.is_running = True

    async def stop(self) -> None:
        self.is_running = False


@dataclass
class FakeReply:
    body: bytes
    status: int = 200
    message: str = ""


class FakeTransport:
    def __init__(self) -> None:
        self.handlers: dict[int, Callable[[int, bytes], Awaitable[bytes]]] = {}
        self.status: dict[int, Callable[[int, bytes], Awaitable[bytes]]] = {}
        self.reach: dict[int, Callable[[int, bytes], Awaitable[bytes]]] = {}
        self.calls = 0
        # Asked around each call; it raises what the link to that member does.
        self.before: Callable[[int], None] = lambda _target: None
        self.after: Callable[[int], None] = lambda _target: None

    async def call(self, target: int, method: str, body: bytes = b"", **_: float) -> FakeReply:
        if method == HISTORY_METHOD:
            return FakeReply(b"", status=404)
        if method == REACH_METHOD:
            if target not in self.reach:
                raise PeerUnreachableError("connection refused")
            return FakeReply(await self.reach[target](0, body))
        if method == STATUS_METHOD:
            if target not in self.status:
                raise PeerUnreachableError("connection refused")
            return FakeReply(await self.status[target](0, body))
        self.calls += 1
        self.before(target)
        if target not in self.handlers:
            raise PeerUnreachableError(f"member {target:x} has no known address")
        reply = await self.handlers[target](0, body)
        if len(reply) > BODY_BYTES_MAX:
            return FakeReply(b"", status=500, message=f"{method}: the reply exceeds 1 MiB")
        self.after(target)
        return FakeReply(reply)


@dataclass
class FakeIdentity:
    server_id: int = 77
    server_uuid: str = "11111111-2222-5333-8444-555555555555"

    def server_id_of(self, _config: object) -> int:
        return self.server_id

    def server_uuid_of(self, _config: object) -> str:
        return self.server_uuid


@dataclass
class FakeEvent:
    position: int
    end_position: int
    file: str = "binlog.000001"
    event_type: str = "Xid"
    server_id: int = 1
    info: str = "COMMIT"


@dataclass(frozen=True)
class FakeChunk:
    data: bytes
    total: int
    closed: bool


FAKE_CONTENT = b"\xfebin" + bytes(range(256)) * 40


async def fake_content(file: str, offset: int, size_max: int) -> FakeChunk | None:
    """One closed file; a read behind its end is refused."""
    if file != "binlog.000001":
        return None
    if offset > len(FAKE_CONTENT):
        raise OffsetPastFileEndError(f"{file} has {len(FAKE_CONTENT)} bytes")
    data = FAKE_CONTENT[offset : offset + size_max]
    return FakeChunk(data, len(FAKE_CONTENT), closed=True)


@dataclass(frozen=True, kw_only=True)
class FakeArchiveStatus:
    store_location: str = "s3://bucket/one/"
    serves_replicas: bool = True
    is_encrypted: bool = False
    is_uploading_node: bool = False
    files: int = 1
    files_behind: int = 2
    files_missing: int = 0
    oldest_file_name: str = "binlog.000001"
    newest_file_name: str = "binlog.000001"
    last_success: float | None = None
    error: str = ""
    has_conflict: bool = False
    error_count: int = 0
    damage_messages: tuple[str, ...] = ()


@dataclass(frozen=True, kw_only=True)
class FakeArchivedFile:
    row: FileRow = field(
        default_factory=lambda: FileRow(ordinal=1, served_name="binlog.000001", end_position=99, epoch=1)
    )
    key: str = "files/binlog.000001"
    sha256: str = "00"
    compression: str = "none"
    gtids_before: GtidSet = field(default_factory=GtidSet)
    after: GtidSet = field(default_factory=GtidSet)


class FakeArchive:
    """One file."""

    def __init__(self, *, until: float = 1_700_000_000.0, gtids: str = "", error: str = "", **status: Any) -> None:
        self._status = status
        self.until = until
        self.error = error
        self.key_error = self.catalogue_read_error = ""
        self.gtids = GtidSet.parse(gtids)

    def latest_recoverable_point(self) -> tuple[float | None, GtidSet]:
        return self.until, self.gtids

    def status(self) -> FakeArchiveStatus:
        return FakeArchiveStatus(error=self.error, **self._status)

    def require_key(self) -> None:
        if self.key_error:
            raise ArchiveEncryptionKeyError(self.key_error)

    def files(self) -> list[FakeArchivedFile]:
        return [FakeArchivedFile()]

    def list_file_rows(self) -> list[FileRow]:
        return [each.row for each in self.files()]

    @property
    def is_serving(self) -> bool:
        return self.status().serves_replicas

    def is_file_archived(self, row: FileRow) -> bool:
        return row.ordinal == 1


async def fake_events(file: str, position: int, _offset: int, limit: int) -> Sequence[FakeEvent] | None:
    if file != "binlog.000001":
        return None
    if position % 10 != 4:
        raise MySQLError(1220, "HY000", "Wrong offset or I/O error")
    return [FakeEvent(position=at, end_position=at + 10) for at in (position, position + 10)][:limit]


@dataclass
class FakeChannel:
    """The default channel of a node."""

    relay: FakeNode
    listener: FakeListener
    source: SourceOperations
    archive: FakeArchive | None = None
    properties: MemorySource = field(default_factory=MemorySource)
    list_binlog_events = staticmethod(fake_events)
    read_binlog_bytes = staticmethod(fake_content)


@dataclass
class FakeKeys:
    secret: ClusterKeyring | None

    async def wait_for_cluster_key(self) -> ClusterKeyring:
        if self.secret is None:
            raise UnavailableError("this node does not have the cluster key yet")
        return self.secret

    @property
    def client_ca_history(self) -> AuthorityLineage | None:
        return (
            AuthorityLineage(trusted_authorities=TrustedAuthorities(secret=self.secret))
            if self.secret is not None
            else None
        )

    async def export_keys_for_peer(self) -> bytes:
        return (await self.wait_for_cluster_key()).key


async def _is_known() -> bool:
    return True


async def _reload_nothing() -> list[str]:
    return []


@dataclass
class Member1:
    """One node of the pair with everything that a test looks at."""

    node: FakeNode
    receiver: FakeReceiver
    listener: FakeListener
    operations: AdminOperationRegistry
    purger: FakePurger
    channel: FakeChannel
    announcements: KeyAndCertificateAnnouncer

    def subject[T](self, kind: type[T]) -> T:
        """The object of this class that a feature has added to the node, or to its channel."""
        found = (*self.operations.added.subjects, *self.channel.source.subjects.values())
        return next(each for each in found if isinstance(each, kind))


class Pair:
    """Two members; n1 leads."""

    def __init__(self, *, with_key: bool = True) -> None:
        cluster = Cluster.initial([(name, [url]) for name, url in PEER_URLS.items()])
        leader = cluster.named("n1")
        assert leader is not None
        self.shared = Shared(cluster=cluster, leader_id=leader.id)
        self.transport = FakeTransport()
        self.joiners: set[tuple[str, str, str]] = set()  # (URL, name, token) of who would answer
        self.secret = ClusterKeyring.generate_random_key() if with_key else None
        self.at_rest: LogEncodingStatus | None = None
        self.attached: dict[int, list[str]] = {}
        self.problems: dict[str, list[Problem]] = {}  # by member, as its measures
        self.measures: dict[str, MeasuresData] = {}
        self.drained: list[str] = []
        """Members that were asked to send their replicas away while they were members."""
        self.n1 = self._member("n1")
        self.n2 = self._member("n2")

    async def _drain(self, member: int) -> None:
        self.drained.append(self.shared.cluster.require(member).name)

    async def _dial_back(self, url: str, /, *, name: str, token: str) -> None:
        if (url, name, token) not in self.joiners:
            raise JoiningNodeUnreachableError(f"{name} cannot be reached from here: {url}")

    def _member(self, name: str) -> Member1:
        node = FakeNode(self.shared, name)
        receiver, purger = FakeReceiver(node, self.secret), FakePurger(self.attached)
        listener = FakeListener(node)
        identity = FakeIdentity()
        keys = FakeKeys(self.secret)
        operations = AdminOperationRegistry(
            name=name,
            version="1.2.3",
            node=node,
            relays=node,
            transport=self.transport,
            channels=lambda: {"": channel},
            purger=purger,
            rotation=KeyRotationOperations(
                node=node,
                relays=node,
                keys=keys,
                reseal_passwords=lambda: source.stored.reencrypt_password(),  # noqa: PLW0108 - set below
            ),
            election_timeout=ELECTION_SECONDS,
            health=NodeHealthCallbacks(
                problems=lambda: self.problems.get(name, ()),
                measures=lambda: self.measures.get(name),
                get_storage_encoding=lambda: self.at_rest,
                get_certificate_states=tuple,
                get_data_copy_progress=lambda: None,
                get_replica_login_attempts=tuple,
                get_disk_write_error=str,
                get_log_damage=str,
                get_shared_keys=dict,
            ),
            services=NodeServices(
                check_joiner_reachable=self._dial_back,
                move_replicas_off_member=self._drain,
                uses_peer_tls=True,
                wait_for_cluster_identity=_is_known,
                wait_for_current_accounts=_is_known,
                reload_password_files=_reload_nothing,
                probe_admin_ports=lambda _members: AdminPortProbes({}, {}),
                storage=RaftLogInspectionOperations(log=None, applied=None, digest_at=None, runner=None),
            ),
            added=Additions(),
        )
        joined = Node(
            raft=node,
            relays=node,
            view=None,
            transport=self.transport,
            api=operations,
            proven_time=time.time,
            certificates=tuple,
        )
        for feature in load_features():
            feature.join(joined, operations.added)
        source = SourceOperations(
            node=node,
            relays=node,
            channel=0,
            name="",
            receiver=receiver,
            identity=identity,
            keys=keys,
            ask_member=partial(operations.reach.ask, ""),
            access=None,
            forward=operations.forward,
            known_readers=tuple,
            parts=operations.added.channel_parts,
        )
        channel = FakeChannel(relay=node, listener=listener, source=source)
        operations.collect_operations()
        announcements = KeyAndCertificateAnnouncer(node=node, relays=node)
        listener.operations = operations
        self.transport.handlers[node.id] = operations.forwarding.handle_forwarded_request
        self.transport.status[node.id] = operations.cluster_status.handle_status_request
        self.transport.reach[node.id] = operations.reach.handle_probe_request
        return Member1(node, receiver, listener, operations, purger, channel, announcements)


@functools.cache
def audit_words():
    """How the status page words each audited action."""
    return collect_audit_words(Pair().n1.operations)
