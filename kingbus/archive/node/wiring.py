"""Builds a node's components for the binlog archive from its configuration: the client for the directory or bucket,
and the thread pools that upload, read and clean up files.
"""

from collections.abc import Iterator
from functools import partial
from typing import Any

import trio

from kingbus.admin.service.additions import Additions, ArchiveHooks
from kingbus.archive.errors import ArchiveStorageError
from kingbus.archive.files.backup_lists import PLACEHOLDER_BACKUP_NAME, UNKNOWN_BACKUPS_WARNING
from kingbus.archive.files.catalogue import ArchivedFileCatalogue
from kingbus.archive.node.archiver import Archiver
from kingbus.archive.node.backup_mirror import BackupListArchiver
from kingbus.archive.node.checks import ArchiveKeyFileWatcher, ArchiveVerifier
from kingbus.archive.node.cleanup import (
    ARCHIVE_READS_RPC_METHOD,
    ArchiveCleaner,
    ArchiveReaderTracker,
    ReadTrackingStore,
)
from kingbus.archive.node.dumper import ArchiveAwareBinlogDumper
from kingbus.archive.node.keep_policy import RetentionLimits
from kingbus.archive.node.loss_watch import BUCKET_SURVEY_SECONDS, QUICK_SURVEY_SECONDS, LossWatch
from kingbus.archive.node.memory import ArchiveMemory, Remembered
from kingbus.archive.node.problems import (
    build_incomplete_backups_problem,
    build_lost_problem,
    build_not_shared_problem,
    build_over_limit_problem,
    build_unreadable_problem,
)
from kingbus.archive.node.refetch import OWED_FILES_RPC_METHOD, Refetcher
from kingbus.archive.node.sharing import HOLDINGS_RPC_METHOD, SharingCheck
from kingbus.archive.problems import ArchiveProblem
from kingbus.archive.store import Store, write_test_object
from kingbus.archive.stores.directory import DirectoryStore
from kingbus.archive.stores.encrypting_store import EncryptingStore
from kingbus.archive.stores.hangs import HangWatch, WatchedStore
from kingbus.base.inputs.archive_locations import AZURE, GCS
from kingbus.base.problems import Problem, ProblemCode
from kingbus.base.security.secrets import Secret
from kingbus.base.threads import BlockingCallRunner
from kingbus.cluster.storage.layout import ARCHIVE_MEMORY_FILE, ARCHIVE_RECORD_FILE
from kingbus.daemon.config import ArchiveSection, Config
from kingbus.daemon.config.credentials import read_archive_keys
from kingbus.daemon.features import Node
from kingbus.daemon.startup.options import NodeOptions
from kingbus.relay.replicas.server.context import BinlogDumpRunner
from kingbus.relay.replicas.server.served_properties import ClientVisibleProperties
from kingbus.relay.retention.replica_needs import ARCHIVER_PSEUDO_REPLICA_NAME

ARCHIVE_UPLOAD_THREAD_COUNT = 3
"""The number of threads that upload to the binlog archive: one each for completed files, the file that is still
growing, and the archive's catalogue. A large upload on a slow connection thus blocks none of the others.
"""
ARCHIVE_MAINTENANCE_THREAD_COUNT = 2
"""The number of threads for maintenance of the binlog archive: one deletes expired files, and one verifies archived
files.
"""
ARCHIVE_READ_THREAD_COUNT = 4
"""The number of threads that read archived binlog files for replicas. Each thread can keep one CPU core busy with
decompression.
"""
SELF_CHECK_PAUSE_SECONDS = 3.0
"""An extra pause between the steps of the archive's checks of itself, most of which find nothing new to judge."""


def create_archive_store(options: NodeOptions) -> EncryptingStore:
    """Create the client for the configured binlog archive, a directory or a bucket, without contacting it yet.

    Blocks, because importing an SDK takes about a second.
    """
    archive = options.config.archive
    assert archive is not None
    keys, encrypt = options.credentials.archive_keys, archive.encrypt
    assert encrypt is None or keys is not None
    reads_clear = None if encrypt is None else encrypt.read_clear
    return EncryptingStore(_open_unencrypted_store(options, archive), keys, reads_clear=reads_clear)


def _open_unencrypted_store(options: NodeOptions, archive: ArchiveSection) -> Store:
    """Open the store. Each SDK is imported only here, so that no node pays for one that it does not use."""
    location = archive.location
    if location.directory is not None:
        known = Remembered.read(options.config.data_dir / ARCHIVE_MEMORY_FILE, str(location.directory))
        return DirectoryStore(location.directory, owner=options.config.name, is_written=known.is_written)
    if advice := location.kind.describe_missing_extra():
        raise ArchiveStorageError(advice)
    place: dict[str, Any] = {"bucket": location.bucket, "prefix": location.prefix, "endpoint": archive.endpoint}
    if location.kind is AZURE:
        from kingbus.archive.stores.azure import AzureStore

        return AzureStore(**place, credentials_file=archive.credentials_file, ca=archive.ca)
    if location.kind is GCS:
        from kingbus.archive.stores.gcs import GcsStore

        return GcsStore(**place, credentials_file=archive.credentials_file, ca=archive.ca)
    from kingbus.archive.stores.s3 import S3Store

    credentials = options.credentials
    return S3Store(
        **place,
        region=archive.region,
        ca=archive.ca,
        access_key=credentials.archive_access_key or Secret(""),
        secret_key=credentials.archive_secret_key or Secret(""),
    )


class ArchiveComponents:
    """Holds the objects that copy a node's binlog files to the archive, and that serve archived
    files to replicas.
    """

    def __init__(self, store: EncryptingStore, config: Config, node: Node, add: Additions) -> None:
        """Build the objects that upload to, read, verify and clean up the binlog archive, and add them to the node."""
        archive, data_dir = config.archive, config.data_dir
        assert archive is not None
        relay, view, transport, channel = node.relays.default, node.view, node.transport, partial(node.api.channel, "")
        self._leaks_rows = not archive.encrypt and config.at_rest.encrypt != "none"
        self._relay = relay
        self._view = view
        hangs = HangWatch(store.display_location)
        watched = WatchedStore(store, hangs)
        noted = ReadTrackingStore(store, hangs)
        self._catalogue = ArchivedFileCatalogue(noted)
        self._serves = archive.serve
        self._keep = RetentionLimits(age_seconds_max=archive.keep, size=archive.keep_size)
        self.archiver = Archiver(
            log=relay,
            catalogue=self._catalogue,
            runner=BlockingCallRunner(ARCHIVE_UPLOAD_THREAD_COUNT, abandoned=True),
            leads=view.leads,
            compression=archive.compression,
            is_serving=archive.serve,
            is_encrypted=archive.encrypt is not None,
            open_every=archive.open_every,
            quiet_at=lambda: channel().source.receiver.last_idle_heartbeat_time,
            hangs=hangs,
        )
        self.memory = ArchiveMemory(
            log=relay,
            catalogue=self._catalogue,
            runner=BlockingCallRunner(1, abandoned=True),
            file=data_dir / ARCHIVE_MEMORY_FILE,
        )
        self._spare_runner = BlockingCallRunner(1, abandoned=True)
        self.refetcher = Refetcher(
            archiver=self.archiver,
            memory=self.memory,
            runner=self._spare_runner,
            log_in=lambda login: channel().source.receiver.inquiry.connect_and_query_info(login),  # noqa: PLW0108
            transport=transport,
            others=view.other_members,
        )
        self.archiver.files_to_fetch = self.refetcher.list_due
        self.archiver.archived_through = lambda: self.memory.now.archived_through
        self._untested: Store | None = WatchedStore(store.unencrypted, hangs)
        self.archiver.also |= {"memory": self.memory.step, "refetch": self.refetcher.step, "test": self._test_writing}

        def in_use() -> list[str]:
            dumped = (file for _, file in channel().server.connections.iter_replica_files())
            # Until a fetched file has its entry, the cleaner would take its object for a leftover.
            return [*dumped, *(each.row.served_name for each in self.refetcher.list_due()[:1])]

        self.reads = ArchiveReaderTracker(store=noted, dumped=in_use, transport=transport, others=view.other_members)
        self.backups = BackupListArchiver(
            archiver=self.archiver,
            store=watched,
            runner=BlockingCallRunner(1, abandoned=True),
            has_former_key=store.is_not_under_current_key,
        )
        self.archiver.also["backups"] = self.backups.sync_list_if_due
        runner = BlockingCallRunner(ARCHIVE_MAINTENANCE_THREAD_COUNT, abandoned=True)
        self._housekeeping = ArchiveCleaner(
            archiver=self.archiver,
            runner=runner,
            read=self.reads.fetch_files_read_in_cluster,
            backups=self.backups,
            keep=self._keep,
            proven_time=node.proven_time,
        )
        self.archiver.also["housekeeping"] = self._housekeeping.delete_expired_files_if_due
        self.checks = ArchiveVerifier(archiver=self.archiver, runner=runner, refresh=self._reload_for_verification)
        self._is_directory = archive.location.directory is not None
        if self._is_directory:
            self.archiver.also["first data"] = self._look_for_first_data
        self.sharing = SharingCheck(
            archiver=self.archiver,
            keep=self._keep,
            transport=transport,
            others=view.other_members,
            connected=view.connected_member_ids,
        )
        self._losses = LossWatch(
            archiver=self.archiver,
            store=watched,
            runner=runner,
            purged=self.checks.purged,
            keep=self._keep,
            limits=self.sharing.limits_in_cluster,
            file=data_dir / ARCHIVE_RECORD_FILE,
            survey_seconds=QUICK_SURVEY_SECONDS if self._is_directory else BUCKET_SURVEY_SECONDS,
        )
        self.archiver.also["self-check"] = self._check_itself
        if archive.encrypt is not None:
            keys = ArchiveKeyFileWatcher(
                store,
                BlockingCallRunner(1, abandoned=True),
                load=partial(read_archive_keys, archive.encrypt.key_file),
                has_leader=view.has_leader,
            )
            self.archiver.also["keys"] = keys.step
        transport.register(ARCHIVE_READS_RPC_METHOD, self.reads.report_files_being_read)
        transport.register(HOLDINGS_RPC_METHOD, self.sharing.answer)
        transport.register(OWED_FILES_RPC_METHOD, self.refetcher.answer)
        add.tasks["archiver"] = self.archiver.run
        add.problems.append(self.problems)
        add.archive = ArchiveHooks(
            archive=self.archiver,
            wrap_dumper=self.wrap_dumper_with_archive,
            list_non_replica_readers=self.files_needed_by_archiver,
            urge=self.archiver.urge,
            before_purge=self.memory.note_purge,
        )

    async def _test_writing(self) -> None:
        """Write a test object, until that has worked once. So a follower shows that it could not archive."""
        if self._untested is not None:
            await self._spare_runner(write_test_object, self._untested)
            self._untested = None

    async def _look_for_first_data(self) -> None:
        """Let a follower learn at once that the directory is written, since only then it can tell a missing mount."""
        if self._relay.state.files and not self._view.leads() and not self.memory.now.is_written:
            await self.archiver.reload_catalogue()

    async def _reload_for_verification(self) -> None:
        """Read the catalogue, and let the status learn soon what the verification finds missing, or finds again."""
        self._losses.hurry()
        await self.archiver.reload_catalogue()

    async def _check_itself(self) -> None:
        await self._losses.step()
        await self.sharing.step()
        await trio.sleep(SELF_CHECK_PAUSE_SECONDS)

    def _self_check_problems(self) -> Iterator[Problem]:
        location, losses = self._catalogue.store.display_location, self._losses
        if others := sorted(each.name for each in self._view.cluster() if each.id in self.sharing.lacking):
            yield build_not_shared_problem(location, others, is_directory=self._is_directory)
        if not self._view.leads():
            return
        if losses.lost:
            oldest = self._catalogue.get_whole_file(min(losses.lost))
            yield build_lost_problem(location, len(losses.lost), oldest.row.served_name if oldest else "")
        if losses.unreadable:
            yield build_unreadable_problem(losses.unreadable)
        noted = self._relay.state.backups
        if names := sorted(name for name, backup in losses.incomplete.items() if noted.get(name) == backup):
            yield build_incomplete_backups_problem(names)

    def problems(self) -> Iterator[Problem]:
        """Yield status problems of the binlog archive: a missing key, an archive that stays over its retention limit,
        is not shared or has lost files, and backups that must be registered again.

        Failed uploads are not reported here.
        """
        if self.archiver.key_error:
            yield Problem(code=ArchiveProblem.ARCHIVE_KEY, text=self.archiver.key_error)
        yield from self._self_check_problems()
        if (excess := self._housekeeping.persistent_over_limit_report) is not None:
            yield build_over_limit_problem(excess)
        if PLACEHOLDER_BACKUP_NAME in self._relay.state.backups and not self._keep.has_no_limits:
            action = "register the backups again with kingbus backup note"
            yield Problem(code=ProblemCode.MEMBER_WARNS, text=UNKNOWN_BACKUPS_WARNING, action=action)
        if self._leaks_rows:
            text = "its log is encrypted, but the archive gets every row in clear text"
            yield Problem(code=ArchiveProblem.ARCHIVE_CLEAR, text=text)

    def files_needed_by_archiver(self) -> Iterator[tuple[str, str]]:
        """On the leader, yield the archiver's name and the oldest binlog file that is not archived yet.

        The purger treats this pair like a connected replica's position, and so does not purge the file too early.
        """
        files = self._relay.state.files
        if files and self._view.leads():
            yield (ARCHIVER_PSEUDO_REPLICA_NAME, (self.archiver.unarchived_closed_files() or files[-1:])[0].served_name)

    def wrap_dumper_with_archive(
        self, dumper: BinlogDumpRunner, properties: ClientVisibleProperties
    ) -> BinlogDumpRunner:
        """Wrap `dumper`, which streams binlogs to a replica, so that it also serves purged files from the archive.
        Return `dumper` unchanged if `archive.serve` is off.

        `properties`, which describes the available binlogs to clients, is updated to include the archived files.
        """
        if not self._serves:
            return dumper
        longer = ArchiveAwareBinlogDumper(
            archiver=self.archiver,
            runner=BlockingCallRunner(ARCHIVE_READ_THREAD_COUNT, abandoned=True),
            dumper=dumper,
            identity=properties,
        )
        properties.before = longer
        return longer
