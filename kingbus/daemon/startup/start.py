"""Opens a starting node's data directory, and loads the node's identity, its Raft log and the state of its stored
binlogs.

This module sets the order of these steps (see `node_process`). It also writes two files in the directory: one with the
generated peer URL of a standalone node, and one with the real peer URL of a node whose `peer-url` is a wildcard
address. It must not depend on the objects and tasks of a running node.
"""

import random
from contextlib import ExitStack, closing
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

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
    decide_start_mode,
    prepare_node_start,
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
from kingbus.daemon.startup.blank_directory import POLL_SECONDS, is_blank, wait_until_quiet
from kingbus.daemon.startup.discovery import StartupPeerClient
from kingbus.daemon.startup.listed_join import joins_by_itself
from kingbus.daemon.startup.options import NodeOptions, StartRefusedError
from kingbus.daemon.startup.refused_start import prepare_directory_cleanup
from kingbus.daemon.startup.removed_member import discard_removed_member, has_new_file
from kingbus.daemon.startup.replacement import (
    delete_member_files,
    has_only_failed_start_files,
    is_unconfirmed_founding,
)
from kingbus.daemon.startup.waiting import DirectoryFilledError, FoundersChangedError, WaitingRoom
from kingbus.daemon.trial import starts_as_trial_restore
from kingbus.relay.log.relays import RelayStateMachine
from kingbus.relay.state.retention import compute_rocksdb_disk_budget, limit_segment_size

if TYPE_CHECKING:
    from kingbus.archive.stores.encrypting_store import EncryptingStore

_log = log.get_logger("daemon")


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
    archive: EncryptingStore | None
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
            opened = await _open_node(options, room, runner, first)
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
    return replace(await _open_node(options, room, runner, stack), database_damage=damage)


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


async def _open_node(
    options: NodeOptions, room: WaitingRoom, runner: BlockingCallRunner, stack: ExitStack
) -> OpenedNode:
    """Take a node through its start, in this order.

    1. On a blank directory, wait until the other nodes admit this one. Nothing is written before that.
    2. Lock the directory, open the database, and finish what a crash has interrupted.
    3. For `kingbus join`, ask the cluster to add this node.
    4. Restart from the log if there is one. Otherwise store the identity under which the node is admitted.
    5. Open the log, and load the relay state.
    """
    try:
        admitted = await _wait_if_blank(options, room, runner)
    except FoundersChangedError as change:
        _log.info(str(change))
        return await _open_node(change.options, room, runner, stack)

    clean_up = prepare_directory_cleanup(options.config.data_dir)
    directory = await runner(DataDirectory.open_or_create, options.config.data_dir)
    stack.callback(directory.close)
    is_unconfirmed = await runner(is_unconfirmed_founding, directory)
    if is_unconfirmed or await has_only_failed_start_files(options.config, directory, runner):
        await runner(delete_member_files, options.config, directory)
        _log.info("deleted the files that an earlier, unfinished start left in the data directory")
        directory.close()
        return await _open_node(options, room, runner, stack)
    refused = stack.enter_context(ExitStack())
    if options.join_arguments is not None:
        refused.callback(clean_up)
    ballast = DiskBallastFile(
        options.config.data_dir / BALLAST_FILE, compute_ballast_file_bytes(_raft_log_segment_bytes(options.config))
    )
    database = await runner(_open_index_database, options.config, directory, ballast)
    stack.callback(database.close)
    secret = await runner(_load_configured_cluster_key, options, directory)
    key_id = secret.key_id if secret is not None else ""
    await runner(_finish_snapshot_install, options.config, directory, database, secret)
    await runner(_rebuild_index_database_if_empty, directory, database, secret)

    options = await _join_if_requested(options, directory, key_id)
    refused.pop_all()
    if secret is None:
        secret = await runner(_load_configured_cluster_key, options, directory)
    options = await runner(_resolve_wildcard_peer_url, options, directory, database)

    async def wait_for_admission(
        config: BootstrapConfig, decision: NewClusterDecision | JoinDecision, identity: NodeIdentity | None
    ) -> BootstrapResult:
        return admitted or await room.wait(options, config, decision, identity)

    bootstrap = _bootstrap_config(options, secret)
    if options.is_standalone:
        bootstrap = await runner(_standalone_bootstrap_config, options.config, directory)
    applied = await runner(database.checkpoint)
    questions = StartupPeerClient(
        bootstrap.name,
        directory,
        secret,
        runner,
        is_strict=needs_certificates_from_start(options.config),
        announced=applied.cluster_key if applied is not None else None,
        listens=options.peer_listen_address,
    )
    await questions.load_stored_cluster_key()
    prepared = await prepare_node_start(
        bootstrap,
        directory,
        members=database.members(),
        runner=runner,
        wait_for_admission=wait_for_admission,
        ask=questions.ask_for_membership,
        admit=questions.fetch_key_after_join,
    )
    _log_start(options, prepared)

    process_id = draw_process_id(random.SystemRandom())
    async with questions.report_errors_to_peers(prepared):
        if prepared.path == "start" and await runner(discard_torn, directory.log_path):
            _log.warning("first log write was incomplete; starting with an empty log")
        store = await runner(open_raft_log, options.config, directory, prepared.identity, secret)
        stack.callback(store.close)
        if prepared.path == "restart":
            await questions.check_restart(prepared, store.initial_state()[0], store.last_index(), process_id)
            # Any other node hears of its removal once it runs, and stops.
            if prepared.identity.member_id in questions.removed_ids and await runner(has_new_file, options):
                raise MemberRemovedError(f"{prepared.identity.name} was removed from the cluster")
        relays = await runner(partial(RelayStateMachine.load, database=database, log=store, runner=runner, files=store))
        stored = relays.state.peer_tls
        if stored is not None and stored.required and options.config.peer_tls.mode == "disabled":
            raise StartRefusedError(
                "tls.peer.mode is disabled, but this cluster requires a TLS certificate from every member",
                hint="Remove tls.peer.mode.",
            )
        return OpenedNode(
            options=options,
            bootstrap_result=prepared,
            process_id=process_id,
            directory=directory,
            database=database,
            ballast_file=ballast,
            store=store,
            log_decryption_keys=await runner(derive_log_encryption_keys, directory.path, secret),
            relay_state_machine=relays,
            archive=await runner(_open_archive, options) if options.config.archive else None,
            starts_as_trial_restore=await runner(starts_as_trial_restore, directory.path, options.config.archive),
            startup_cluster_key=questions.startup_cluster_key,
            newer_peer_authorities=questions.newer_peer_authorities,
        )


async def _wait_if_blank(options: NodeOptions, room: WaitingRoom, runner: BlockingCallRunner) -> BootstrapResult | None:
    """Return how a node on a blank directory starts, or None if the directory or `kingbus join` has to say that."""
    config = options.config
    if options.is_standalone or options.join_arguments is not None:
        return None
    while await runner(is_blank, config.data_dir):
        if config.peer_url.address.is_wildcard:
            raise _unknown_address_error(config)
        key_file = config.cluster_key_file
        bootstrap = _bootstrap_config(options, await runner(ClusterKeyring.load, key_file) if key_file else None)
        decision = decide_start_mode(bootstrap, identity=None, has_log=False)
        assert not isinstance(decision, RestartDecision)
        try:
            return await room.wait(options, bootstrap, decision)
        except DirectoryFilledError as error:
            reason = f"{error}; starting from it once its files have stopped changing"
            await room.stand_aside(options, reason, partial(wait_until_quiet, config.data_dir, runner))
    return None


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


def _load_configured_cluster_key(options: NodeOptions, directory: DataDirectory) -> ClusterKeyring | None:
    """Load the cluster's shared secret key from the file named by `cluster-key-file`.

    Return None if the option is not set, or if the file does not exist yet on a new node that will receive the key by
    joining with a token.
    """
    file, joining = options.config.cluster_key_file, options.join_arguments
    if file is None:
        return None
    has_token = joining is not None and joining.join_token is not None
    if has_token and not directory.has_log and not path_exists(file):
        return None
    return ClusterKeyring.load(file)


def _open_index_database(config: Config, directory: DataDirectory, ballast: DiskBallastFile) -> StateStore:
    ballast.try_reserve_space()
    share = compute_rocksdb_disk_budget(config.reserve_data_size)
    return StateStore.open(directory.rocksdb_path, disk_bytes=share, ballast=ballast)


def _open_archive(options: NodeOptions) -> EncryptingStore:
    # Import the archive's modules here, so that a node without an archive never loads them.
    from kingbus.archive.node.wiring import create_archive_store

    return create_archive_store(options)


async def _join_if_requested(options: NodeOptions, directory: DataDirectory, key_id: str) -> NodeOptions:
    """If the node was started by `kingbus join`, ask the cluster to add the node as a member.
    Return `options` with the configuration that results from joining, or unchanged for any other start.
    """
    if options.join_arguments is None:
        return options
    # Import the join module here, because it loads an HTTP client that only a joining node needs.
    from kingbus.daemon.startup.join import join_unless_member

    assert options.peer_listen_address is not None, "a member has a peer port"
    config = await join_unless_member(
        options.join_arguments, options.config, directory, listens=options.peer_listen_address, key_id=key_id
    )
    return replace(options, config=config)


def _finish_snapshot_install(
    config: Config, directory: DataDirectory, database: StateStore, secret: ClusterKeyring | None
) -> None:
    """Finish installing a Raft snapshot if a crash interrupted the installation. Until that is done, the Raft log and
    the index database are inconsistent.
    """
    if database.installing() is None:
        return
    assert directory.identity is not None, "a snapshot is installed by a member"
    with closing(open_raft_log(config, directory, directory.identity, secret)) as store:
        snapshot = resume_snapshot_install(directory, database, store)
    assert snapshot is not None
    _log.info("finished installing a snapshot", index=snapshot.index)


def _rebuild_index_database_if_empty(
    directory: DataDirectory, database: StateStore, secret: ClusterKeyring | None
) -> None:
    """Rebuild the index database from the Raft log if the database is empty, because it was lost or moved aside as
    damaged.
    """
    if database.applied() or not directory.has_log:
        return
    keys = derive_log_encryption_keys(directory.path, secret)
    with closing(RaftLogStore.open_for_reading(directory.log_path, keys=keys)) as log:
        seed_empty_database_from_snapshot(directory, database, log)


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


def _resolve_wildcard_peer_url(options: NodeOptions, directory: DataDirectory, database: StateStore) -> NodeOptions:
    """Return `options` with a wildcard `peer-url` (such as 0.0.0.0) replaced by the URL under which the other members
    know this node. Does blocking file I/O.

    After a join, the real URL is saved in a file, because the node's own copy of the member list does not contain the
    URL yet.
    """
    config, file = options.config, directory.path / PEER_URL_FILE
    if options.peer_listen_address is None or not options.peer_listen_address.is_wildcard:
        return options
    if not config.peer_url.address.is_wildcard:
        directory.write_file(PEER_URL_FILE, f"{config.peer_url}\n".encode())
        return options
    members, identity = database.members(), directory.identity
    known = Cluster.from_record(members) if members is not None else None
    own = known.get(identity.member_id) if known is not None and identity is not None else None
    if own is None and not path_exists(file):
        raise _unknown_address_error(config)
    text = own.peer_urls[0] if own is not None else file.read_text(encoding="ascii").strip()
    return replace(options, config=config.model_copy(update={"peer_url": MemberUrl.parse(text)}))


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
