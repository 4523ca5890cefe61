"""Takes a node from its data directory to an opened Raft log. Read `_start_in_phases` downwards.

A node takes one of three paths: it founds a cluster (*start*), enters one that runs (*join*), or goes on from its log
(*restart*). `process` has bound the ports before, so that a port in use changes nothing on disk. `node_process` runs
the node afterwards, and only then does it vote.

The order protects votes. Raft is safe only if a member remembers each vote and acknowledgement that it has given. An
empty directory may be that of a member which has lost them, and a full one may be an old copy. So:

* A blank directory stays untouched until the other nodes admit this one. Its volume may just not be mounted yet.
* What a crash has interrupted is finished before the path is chosen, because the choice reads the database.
* A joining node stores the cluster key and the members before its identity, and every node stores its identity before
  it begins a log. After a crash in between, the next start takes the same path.
* A restarting node asks the members whether its directory is a copy once its log is open, because the question needs
  the log's end, and before it could vote or acknowledge as that member.

Besides, this module writes two files in the directory: one with the generated peer URL of a standalone node, and one
with the real peer URL of a node whose `peer-url` is a wildcard address. It must not depend on the objects and tasks of
a running node.
"""

import random
from collections.abc import AsyncIterator, Sequence
from contextlib import ExitStack, asynccontextmanager, closing
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path

import trio

from kingbus.base import log
from kingbus.base.files import path_exists
from kingbus.base.inputs.addresses import MemberUrl
from kingbus.base.membership.cluster import Cluster
from kingbus.base.problems import Problem, ProblemCode
from kingbus.base.security.authority import TrustedAuthorities
from kingbus.base.security.secrets import ClusterKeyring
from kingbus.base.threads import BlockingCallRunner
from kingbus.cluster.node.bootstrap import (
    BootstrapConfig,
    BootstrapResult,
    JoinDecision,
    NewClusterDecision,
    RestartDecision,
    StartPath,
    choose_start_path,
    decide_start_mode,
    store_identity,
)
from kingbus.cluster.node.errors import MemberRemovedError
from kingbus.cluster.node.restart_check import draw_process_id
from kingbus.cluster.storage.at_rest import LogEncodingSettings, LogEncryptionKey, LogEncryptionKeyring
from kingbus.cluster.storage.ballast import DiskBallastFile, compute_ballast_file_bytes
from kingbus.cluster.storage.crash_scan import discard_torn
from kingbus.cluster.storage.database import DAMAGE_MARKER_FILE
from kingbus.cluster.storage.directory import DataDirectory, NodeIdentity
from kingbus.cluster.storage.errors import DamagedDatabaseError
from kingbus.cluster.storage.layout import (
    BALLAST_FILE,
    CLUSTER_KEY_FILE,
    PEER_URL_FILE,
    ROCKSDB_DIRECTORY,
    STANDALONE_PEER_URL_FILE,
)
from kingbus.cluster.storage.log import RaftLogStore
from kingbus.cluster.storage.log_keys import derive_log_encryption_keys
from kingbus.cluster.storage.pause import is_pause_requested
from kingbus.cluster.storage.snapshot_files import (
    can_rebuild_database,
    resume_snapshot_install,
    seed_empty_database_from_snapshot,
)
from kingbus.cluster.storage.state_store import StateStore
from kingbus.daemon.config import Config
from kingbus.daemon.config.exposure import needs_certificates_from_start
from kingbus.daemon.features import Join, prepare_features
from kingbus.daemon.startup.listed_join import joins_by_itself
from kingbus.daemon.startup.options import NodeOptions, StartRefusedError
from kingbus.daemon.startup.peer_client import StartupPeerClient
from kingbus.daemon.startup.removed_member import discard_removed_member, has_new_file
from kingbus.daemon.startup.replacement import (
    delete_member_files,
    has_only_failed_start_files,
    is_unconfirmed_founding,
    prepare_directory_cleanup,
)
from kingbus.daemon.startup.waiting import (
    POLL_SECONDS,
    DirectoryFilledError,
    FoundersChangedError,
    WaitingRoom,
    is_blank,
    wait_until_quiet,
)
from kingbus.daemon.trial import starts_as_trial_restore
from kingbus.relay.log.relays import RelayStateMachine
from kingbus.relay.state.retention import compute_rocksdb_disk_budget, limit_segment_size

_log = log.get_logger("daemon")


async def _start_in_phases(node: _StartingNode) -> OpenedNode:
    """Take a node through its start. The module's docstring says why the order must stay."""
    await node.wait_for_admission_if_blank()
    await node.lock_directory()
    if await node.discard_unfinished_start():
        return await _start_in_phases(node)
    await node.open_database()
    await node.finish_interrupted_work()
    await node.ask_to_be_added_if_requested()
    await node.settle_peer_url()

    match await node.choose_path():
        case "start":
            await node.store_identity()
            async with node.acting_as_member():
                await node.discard_torn_first_write()
                await node.open_log()
                return await node.load_state()
        case "join":
            await node.fetch_cluster_key()
            await node.store_identity()
            async with node.acting_as_member():
                await node.open_log()
                return await node.load_state()
        case "restart":
            async with node.acting_as_member():
                await node.open_log()
                await node.refuse_copy_or_removed_member()
                return await node.load_state()


async def open_node(
    options: NodeOptions, room: WaitingRoom, runner: BlockingCallRunner, stack: ExitStack
) -> OpenedNode:
    """Open a starting node's data directory, index database and Raft log, and register their closing on `stack`. Raises
    a KingbusError on failure.

    A corrupt index database is rebuilt from the Raft log, if that log still has all the entries needed. A removed
    member's data is deleted if the node is to join again.
    """
    await _wait_while_paused(options, room, runner)
    mark, damage = options.config.data_dir / ROCKSDB_DIRECTORY / DAMAGE_MARKER_FILE, ""
    if path_exists(mark):
        damage = mark.read_text().strip()
        await runner(rename_corrupt_index_database, options.config.data_dir, damage)
    with ExitStack() as first:
        try:
            opened = await _start_in_phases(_StartingNode(options, room, runner, first))
        except DamagedDatabaseError as error:
            first.close()
            damage = str(error)
            if not await runner(rename_corrupt_index_database, options.config.data_dir, damage):
                raise
        except MemberRemovedError:
            first.close()
            if not await runner(has_new_file, options):
                raise
            await discard_removed_member(options, runner)
            damage = ""
        else:
            stack.push(first.pop_all())
            return replace(opened, database_damage=damage, uses_damaged_database=path_exists(mark))
    return replace(await _start_in_phases(_StartingNode(options, room, runner, stack)), database_damage=damage)


@dataclass(frozen=True, slots=True, kw_only=True)
class OpenedNode:
    """Everything that a starting node has loaded from its data directory, such as its identity, Raft log and database.

    In `options`, a wildcard peer URL has been replaced by the URL that the other members use.
    """

    options: NodeOptions
    bootstrap_result: BootstrapResult
    process_id: int
    """Tells this start of the node from any other, and from a clone."""
    directory: DataDirectory
    database: StateStore
    ballast_file: DiskBallastFile
    store: RaftLogStore
    log_decryption_keys: LogEncryptionKeyring
    """All keys that this node has for decrypting Raft log files, even keys that none of its current files needs."""
    relay_state_machine: RelayStateMachine
    features: Sequence[Join]
    """The functions with which the features join the node."""
    starts_as_trial_restore: bool
    """Whether this cluster starts as a test copy that may run beside the original cluster. That is the case if it was
    restored from an archive other than the archive in its own configuration.
    """
    startup_cluster_key: ClusterKeyring | None
    """The cluster key from which this node creates its TLS certificate until it has read the key's record in the Raft
    log. None if the members do not require certificates yet.
    """
    newer_peer_authorities: TrustedAuthorities | None
    """The newer certificate authorities that peers presented during the start, or None. This happens if the cluster key
    was rotated while this node was down.
    """
    database_damage: str = ""
    """A description of the corruption that was found in the node's index database during startup, or an empty string if
    the database was intact.
    """
    uses_damaged_database: bool = False
    """Whether the node keeps using its damaged index database, because the local Raft log no longer has the entries
    needed to rebuild the database.
    """


@dataclass(eq=False, repr=False)
class _StartingNode:
    """The phases of one attempt to start, in their order. Each leaves its result in a field for the later ones.

    Whatever they open is closed by `stack`.
    """

    options: NodeOptions
    room: WaitingRoom
    runner: BlockingCallRunner
    stack: ExitStack
    admitted: BootstrapResult | None = field(init=False)
    directory: DataDirectory = field(init=False)
    ballast: DiskBallastFile = field(init=False)
    database: StateStore = field(init=False)
    secret: ClusterKeyring | None = field(init=False)
    bootstrap: BootstrapConfig = field(init=False)
    peers: StartupPeerClient = field(init=False)
    prepared: BootstrapResult = field(init=False)
    process_id: int = field(init=False)
    store: RaftLogStore = field(init=False)

    async def wait_for_admission_if_blank(self) -> None:
        """On a blank directory, wait until the other nodes admit this one, unless `kingbus join` has to say how."""
        self.admitted = None
        if self.options.is_standalone or self.options.join_arguments is not None:
            return
        while self.admitted is None and await self.runner(is_blank, self.options.config.data_dir):
            config = self.options.config
            if config.peer_url.address.is_wildcard:
                raise _unknown_address_error(config)
            keys = await self.runner(ClusterKeyring.load, config.cluster_key_file) if config.cluster_key_file else None
            bootstrap = _bootstrap_config(self.options, keys)
            decision = decide_start_mode(bootstrap, identity=None, has_log=False)
            assert not isinstance(decision, RestartDecision)
            try:
                self.admitted = await self.room.wait(self.options, bootstrap, decision)
            except FoundersChangedError as change:
                _log.info(str(change))
                self.options = change.options
            except DirectoryFilledError as error:
                reason = f"{error}; starting from it once its files have stopped changing"
                await self.room.stand_aside(
                    self.options, reason, partial(wait_until_quiet, config.data_dir, self.runner)
                )

    async def lock_directory(self) -> None:
        self._clean_up = prepare_directory_cleanup(self.options.config.data_dir)
        self.directory = await self.runner(DataDirectory.open_or_create, self.options.config.data_dir)
        self.stack.callback(self.directory.close)

    async def discard_unfinished_start(self) -> bool:
        """Empty and unlock a directory that has only the files of a start that came to nothing. Tell whether it did."""
        config, directory = self.options.config, self.directory
        is_unconfirmed = await self.runner(is_unconfirmed_founding, directory)
        if not (is_unconfirmed or await has_only_failed_start_files(config, directory, self.runner)):
            return False
        await self.runner(delete_member_files, config, directory)
        _log.info("deleted the files that an earlier, unfinished start left in the data directory")
        directory.close()
        return True

    async def open_database(self) -> None:
        """Reserve the ballast, and open the index database. A refused `kingbus join` takes both away again."""
        config = self.options.config
        self._until_added = self.stack.enter_context(ExitStack())
        if self.options.join_arguments is not None:
            self._until_added.callback(self._clean_up)
        self.ballast = DiskBallastFile(
            config.data_dir / BALLAST_FILE, compute_ballast_file_bytes(_raft_log_segment_bytes(config))
        )

        def open_database() -> StateStore:
            self.ballast.try_reserve_space()
            share = compute_rocksdb_disk_budget(config.reserve_data_size)
            return StateStore.open(self.directory.rocksdb_path, disk_bytes=share, ballast=self.ballast)

        self.database = await self.runner(open_database)
        self.stack.callback(self.database.close)

    async def finish_interrupted_work(self) -> None:
        """Make the database fit the log, which may need the cluster key to be read."""
        self.secret = await self.runner(self._load_configured_cluster_key)
        await self.runner(self._finish_snapshot_install)
        await self.runner(self._rebuild_index_database_if_empty)

    def _load_configured_cluster_key(self) -> ClusterKeyring | None:
        """Load the cluster's shared secret key from the file named by `cluster-key-file`.

        Return None if the option is not set, or if the file does not exist yet on a new node that will receive the key
        by joining with a token.
        """
        file, joining = self.options.config.cluster_key_file, self.options.join_arguments
        if file is None:
            return None
        has_token = joining is not None and joining.join_token is not None
        if has_token and not self.directory.has_log and not path_exists(file):
            return None
        return ClusterKeyring.load(file)

    def _finish_snapshot_install(self) -> None:
        """Finish installing a Raft snapshot if a crash interrupted the installation. Until that is done, the Raft log
        and the index database are inconsistent.
        """
        if self.database.installing() is None:
            return
        identity = self.directory.identity
        assert identity is not None, "a snapshot is installed by a member"
        with closing(open_raft_log(self.options.config, self.directory, identity, self.secret)) as store:
            snapshot = resume_snapshot_install(self.directory, self.database, store)
        assert snapshot is not None
        _log.info("finished installing a snapshot", index=snapshot.index)

    def _rebuild_index_database_if_empty(self) -> None:
        """Rebuild the index database from the Raft log if the database is empty, because it was lost or moved aside as
        damaged.
        """
        if self.database.applied() or not self.directory.has_log:
            return
        keys = derive_log_encryption_keys(self.directory.path, self.secret)
        with closing(RaftLogStore.open_for_reading(self.directory.log_path, keys=keys)) as log:
            seed_empty_database_from_snapshot(self.directory, self.database, log)

    async def ask_to_be_added_if_requested(self) -> None:
        """If the node was started by `kingbus join`, ask the cluster to add the node as a member, and go on with the
        configuration and the key that result from joining.
        """
        options = self.options
        if options.join_arguments is not None:
            # Import the join module here, because it loads an HTTP client that only a joining node needs.
            from kingbus.daemon.startup.join import join_unless_member

            listens, key_id = options.peer_listen_address, self.secret.key_id if self.secret is not None else ""
            assert listens is not None, "a member has a peer port"
            config = await join_unless_member(
                options.join_arguments, options.config, self.directory, listens=listens, key_id=key_id
            )
            self.options = replace(options, config=config)
        self._until_added.pop_all()
        if self.secret is None:
            self.secret = await self.runner(self._load_configured_cluster_key)

    async def settle_peer_url(self) -> None:
        """Find the peer URL under which the cluster knows this node, if the configuration does not say it."""
        self.options = await self.runner(self._resolve_wildcard_peer_url)
        self.bootstrap = _bootstrap_config(self.options, self.secret)
        if self.options.is_standalone:
            self.bootstrap = await self.runner(_standalone_bootstrap_config, self.options.config, self.directory)

    def _resolve_wildcard_peer_url(self) -> NodeOptions:
        """Return `options` with a wildcard `peer-url` (such as 0.0.0.0) replaced by the URL under which the other
        members know this node. Does blocking file I/O.

        After a join, the real URL is saved in a file, because the node's own copy of the member list does not contain
        the URL yet.
        """
        options, config, file = self.options, self.options.config, self.directory.path / PEER_URL_FILE
        if options.peer_listen_address is None or not options.peer_listen_address.is_wildcard:
            return options
        if not config.peer_url.address.is_wildcard:
            self.directory.write_file(PEER_URL_FILE, f"{config.peer_url}\n".encode())
            return options
        members, identity = self.database.members(), self.directory.identity
        known = Cluster.from_record(members) if members is not None else None
        own = known.get(identity.member_id) if known is not None and identity is not None else None
        if own is None and not path_exists(file):
            raise _unknown_address_error(config)
        text = own.peer_urls[0] if own is not None else file.read_text(encoding="ascii").strip()
        return replace(options, config=config.model_copy(update={"peer_url": MemberUrl.parse(text)}))

    async def choose_path(self) -> StartPath:
        """Choose by the directory and the other nodes. One without a log that is not admitted yet waits here."""

        async def wait_for_admission(
            config: BootstrapConfig, decision: NewClusterDecision | JoinDecision, identity: NodeIdentity | None
        ) -> BootstrapResult:
            return self.admitted or await self.room.wait(self.options, config, decision, identity)

        applied = await self.runner(self.database.checkpoint)
        self.peers = StartupPeerClient(
            self.bootstrap.name,
            self.directory,
            self.secret,
            self.runner,
            is_strict=needs_certificates_from_start(self.options.config),
            announced=applied.cluster_key if applied is not None else None,
            listens=self.options.peer_listen_address,
        )
        await self.peers.load_stored_cluster_key()
        self.prepared = await choose_start_path(
            self.bootstrap,
            self.directory,
            members=self.database.members(),
            wait_for_admission=wait_for_admission,
            ask=self.peers.ask_for_membership,
        )
        return self.prepared.path

    async def fetch_cluster_key(self) -> None:
        await self.peers.fetch_key_after_join(self.prepared)

    async def store_identity(self) -> None:
        await store_identity(self.directory, self.prepared, self.runner)

    @asynccontextmanager
    async def acting_as_member(self) -> AsyncIterator[None]:
        """Log how the node starts. It has an identity now, so it tells the other members if the block fails."""
        _log_start(self.options, self.prepared)
        self.process_id = draw_process_id(random.SystemRandom())
        async with self.peers.report_errors_to_peers(self.prepared):
            yield

    async def discard_torn_first_write(self) -> None:
        if await self.runner(discard_torn, self.directory.log_path):
            _log.warning("first log write was incomplete; starting with an empty log")

    async def open_log(self) -> None:
        config, identity = self.options.config, self.prepared.identity
        self.store = await self.runner(open_raft_log, config, self.directory, identity, self.secret)
        self.stack.callback(self.store.close)

    async def refuse_copy_or_removed_member(self) -> None:
        """Ask the members whether this directory is a clone or stale, or is to be emptied for a new join."""
        identity, store = self.prepared.identity, self.store
        await self.peers.check_restart(self.prepared, store.initial_state()[0], store.last_index(), self.process_id)
        # Any other node hears of its removal once it runs, and stops.
        if identity.member_id in self.peers.removed_ids and await self.runner(has_new_file, self.options):
            raise MemberRemovedError(f"{identity.name} was removed from the cluster")

    async def load_state(self) -> OpenedNode:
        """Load the state of the stored binlogs, check the configuration against it, and return all that is open."""
        options, runner, directory, store = self.options, self.runner, self.directory, self.store
        relays = await runner(
            partial(RelayStateMachine.load, database=self.database, log=store, runner=runner, files=store)
        )
        stored = relays.state.peer_tls
        if stored is not None and stored.required and options.config.peer_tls.mode == "disabled":
            raise StartRefusedError(
                "tls.peer.mode is disabled, but this cluster requires a TLS certificate from every member",
                hint="Remove tls.peer.mode.",
            )
        return OpenedNode(
            options=options,
            bootstrap_result=self.prepared,
            process_id=self.process_id,
            directory=directory,
            database=self.database,
            ballast_file=self.ballast,
            store=store,
            log_decryption_keys=await runner(derive_log_encryption_keys, directory.path, self.secret),
            relay_state_machine=relays,
            features=await runner(prepare_features, options),
            starts_as_trial_restore=await runner(starts_as_trial_restore, directory.path, options.config.archive),
            startup_cluster_key=self.peers.startup_cluster_key,
            newer_peer_authorities=self.peers.newer_peer_authorities,
        )


async def _wait_while_paused(options: NodeOptions, room: WaitingRoom, runner: BlockingCallRunner) -> None:
    is_paused = partial(runner, is_pause_requested, options.config.data_dir)

    async def wait() -> None:
        while await is_paused():  # noqa: ASYNC110  # the end of a lock causes no event
            await trio.sleep(POLL_SECONDS)

    if await is_paused():
        await room.stand_aside(options, "paused while its data directory is being recovered", wait)


def rename_corrupt_index_database(data_dir: Path, problem: str) -> bool:
    """Rename a corrupt index database so that startup creates a new database, and return whether it was renamed.

    The database is left in place unless it can be rebuilt from the Raft log, or the data directory was never used.
    """
    with DataDirectory.open_existing(data_dir) as directory:
        is_unused = directory.identity is None and not path_exists(directory.log_path)
        if not (is_unused or can_rebuild_database(directory)):
            return False
        aside = directory.move_damaged_database_aside()
    _log.warning("rebuilding the database from the log", reason=problem, damaged=str(aside))
    return True


def _log_start(options: NodeOptions, prepared: BootstrapResult) -> None:
    for note in prepared.notes:
        _log.info(note)
    config = options.config
    if config.founds_alone and len(prepared.cluster) > 1:
        _log.warning(
            "without its data volume, this node would found a second cluster: initial-cluster names no other member",
            hint="List all members in initial-cluster, and set `initial-cluster-state: existing`.",
        )
    has_neighbours = not (options.is_standalone or options.config.peer_url.address.is_loopback)
    if prepared.path == "start" and len(prepared.bootstrap) == 1 and has_neighbours:
        _log.warning(
            "this node starts a new cluster by itself: initial-cluster names no other",
            hint="To form one cluster of several nodes, list all of them in initial-cluster, or use kingbus join.",
        )


def open_raft_log(
    config: Config, directory: DataDirectory, identity: NodeIdentity, secret: ClusterKeyring | None
) -> RaftLogStore:
    seals = config.at_rest.encrypt != "none"
    assert secret is not None or not seals, "checked with the configuration"
    store = RaftLogStore.open(
        directory.log_path,
        segment_bytes=_raft_log_segment_bytes(config),
        reserve_bytes=config.reserve_data_size,
        index_bytes=compute_rocksdb_disk_budget(config.reserve_data_size),
        cluster_id=identity.cluster_id,
        member_id=identity.member_id,
        former_ids=identity.former_ids,
        at_rest=LogEncodingSettings(
            level=config.at_rest.zstd_level, key=LogEncryptionKey.of(secret) if seals and secret is not None else None
        ),
        keys=derive_log_encryption_keys(directory.path, secret),
    )
    own_key = directory.path / CLUSTER_KEY_FILE
    if seals and path_exists(own_key):
        text = (
            f"{own_key} is next to the log that at-rest.encrypt seals: remove it if cluster-key-file has the same key"
        )
        store.problems.append(Problem(code=ProblemCode.MEMBER_WARNS, text=text))
    for problem in store.problems:
        _log.warning(problem.text)
    if store.torn_tail is not None:
        found = store.torn_tail
        _log.warning(
            "an unsynced tail was cut off",
            file=str(found.path),
            offset=found.offset,
            bytes=found.invalid_bytes,
            reason=found.reason,
        )
    return store


def _raft_log_segment_bytes(config: Config) -> int:
    return limit_segment_size(config.reserve_data_size, config.segment_size)


def _unknown_address_error(config: Config) -> StartRefusedError:
    return StartRefusedError(
        f"peer-url: {config.peer_url} is a wildcard, and the address that the cluster uses is unknown",
        hint="If this node has run before, mount its data volume. Otherwise set peer-url to the address at which the "
        "other members reach this node.",
    )


def _bootstrap_config(options: NodeOptions, keys: ClusterKeyring | None) -> BootstrapConfig:
    config = options.config
    return BootstrapConfig(
        name=config.name,
        peer_url=str(config.peer_url),
        initial_cluster=config.initial_members,
        is_new=config.initial_cluster_state == "new",
        # The nodes that a longer list adds can be a majority of it, and must not found a cluster of their own.
        needs_all_founders=config.initial_cluster_quorum == "all" or joins_by_itself(config),
        joins_by_itself=joins_by_itself(config),
        # A configured key already tells the cluster, whose members may have changed since a bundle was written.
        lists_all_members=options.join_arguments is None and keys is None,
        key_id=keys.key_id if keys else "",
        former_key_id=keys.decrypt_only_keys[0].key_id if keys and keys.decrypt_only_keys else "",
    )


def _standalone_bootstrap_config(config: Config, directory: DataDirectory) -> BootstrapConfig:
    """Read a standalone node's name and peer URL from its directory, storing a new URL at the first start. Blocks."""
    identity = directory.identity
    name = identity.name if identity is not None else config.name
    file = directory.path / STANDALONE_PEER_URL_FILE
    if not path_exists(file):
        # Generate a random peer URL, because the cluster id is derived from that URL. Otherwise, standalone nodes on
        # hosts with the same name would get the same cluster id.
        url = f"http://{random.SystemRandom().randbytes(8).hex()}.standalone.invalid:1"
        directory.write_file(STANDALONE_PEER_URL_FILE, (url + "\n").encode())
    url = file.read_text(encoding="ascii").strip()
    return BootstrapConfig(name=name, peer_url=url, initial_cluster=((name, (url,)),))
