"""The admin API routes that show and verify the binlog archive.
`kingbus.archive.node.checks` does the actual verification.
"""

import contextlib
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Sequence
from dataclasses import asdict, dataclass, field
from functools import partial
from typing import TYPE_CHECKING, Annotated, Any, Final, cast

import trio
from pydantic import Field, StrictInt

from kingbus.admin.api.errors import ConflictError, NotFoundError, UnavailableError
from kingbus.admin.api.schema import Body, Data, time_text
from kingbus.admin.channels.channel import Channel
from kingbus.admin.common.operation import WRITE_ROUTE_ERROR_STATUSES, ForwardedLeaderOperation, Route
from kingbus.admin.files.binlog_files import compress_text, decompress_text
from kingbus.admin.health.status_rows import are_archive_counts_unknown
from kingbus.archive.errors import ArchiveError
from kingbus.base.errors import KingbusError
from kingbus.base.problems import Problem, ProblemCode
from kingbus.base.texts import format_count_with_noun
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.relay.accounts.roles import AdminApiRole
from kingbus.relay.state.gaps import follows_accepted_gap, is_binlog_file_complete, missing_before

if TYPE_CHECKING:
    from kingbus.archive.files.archived_file import ArchivedFile
    from kingbus.archive.node.archiver import Archiver
    from kingbus.archive.node.checks import ArchiveVerifier


ARCHIVED_FILES_PER_CHUNK: Final = 20
ARCHIVE_PROGRESS_PATH: Final = "/internal/archive/end"
ARCHIVE_PROGRESS_CALL_SECONDS_MAX: Final = 1.0


class VerifyArchivedFile(Body):
    """A request to verify the checksums of one part of an archived binlog file. To continue with the next part, set
    `chunk` to the previous reply's `next_chunk`.
    """

    file: Annotated[str, Field(min_length=1, max_length=512)]
    chunk: Annotated[StrictInt, Field(ge=0)] = 0


class ArchivedFileData(Data):
    """A binlog file that has been copied to the archive. The nodes may already have purged their
    own copy.
    """

    name: str
    size: int
    epoch: int
    complete: bool
    first_index: int
    previous_gtids: str
    gtids: str
    missing_before: str | None
    follows_gap: bool = False
    first_time: str | None
    last_time: str | None
    object: str
    sha256: str
    compression: str


class ArchivedSizeData(Data):
    """The name and size of an archived binlog file that `kingbus archive verify` will check."""

    name: str
    size: int


class ArchiveData(Data):
    """The status of the binlog archive as this node sees it. Only the Raft leader knows about
    failed uploads.

    If binlog files are missing from the archive, `backup_after_gap` names a registered database backup that can be
    rolled forward without them. `unreadable` says why the list of archived files may be incomplete.
    `files_behind` is null until this node has read the archive.
    `has_conflict` says whether `error` is about an object that another cluster may have written.
    """

    target: str
    serving: bool
    archiving: bool
    is_encrypted: bool | None = None
    files: int
    files_behind: int | None
    files_missing: int
    backup_after_gap: str | None = None
    oldest: str | None
    newest: str | None
    last_success: str | None
    error: str
    has_conflict: bool | None = None
    errors: int
    damaged: list[str]
    unreadable: str | None = None
    recoverable_until: str | None
    recoverable_gtid_set: str


class ArchiveFaultData(Data):
    """A fault that verification found in the binlog archive, with the name of the affected binlog file or storage
    object. `is_missing` says that the file's data object does not exist, so that the file cannot be read.
    """

    file: str
    problem: str
    is_missing: bool = False


class AcceptedGapData(Data):
    """A gap in the binary log that an operator accepted with `kingbus source accept-gap`.
    `missing_before` is the GTID set that the relay never received, or "" without GTIDs. `file` is the binlog file that
    follows the gap.
    """

    file: str
    missing_before: str


class ArchiveToVerifyData(Data):
    """The first step of verifying the binlog archive: the list of archived files to read, and the faults and gaps that
    the archive's catalogue alone reveals.
    """

    files: list[ArchivedSizeData]
    faults: list[ArchiveFaultData]
    gaps: list[AcceptedGapData]


class VerifiedPartData(Data):
    """The result of reading one part of an archived binlog file and checking its checksums. Send `next_chunk` in the
    next request to continue; it is null at the file's end.
    """

    size: int
    next_chunk: int | None
    problem: str | None


class ArchivedFileLister:
    """Lists the archived files as `BinlogFileLister` does the stored ones, and caches their GTID sets as text."""

    def __init__(self) -> None:
        self._archived: dict[tuple[str, str], bytes] = {}
        """A cache of the compressed GTID set texts of archived binlog files. The key is (archive object key, "before")
        for the GTIDs executed before the file, and (archive object key, "in it") for the GTIDs in the file.
        """

    async def list_archived_files(self, archive: Archiver | None) -> AsyncIterator[Sequence[ArchivedFileData]]:
        """Yield the archived files in batches, oldest first."""
        files = archive.files() if archive is not None else ()
        present = {file.key for file in files}
        for key in [each for each in list(self._archived) if each[0] not in present]:
            del self._archived[key]
        for at in range(0, len(files), ARCHIVED_FILES_PER_CHUNK):
            some = files[at : at + ARCHIVED_FILES_PER_CHUNK]
            yield await trio.to_thread.run_sync(self._format_archived_files, some)

    def _format_archived_files(self, files: Sequence[ArchivedFile]) -> Sequence[ArchivedFileData]:
        return [
            describe_archived_file(
                file,
                previous_gtids=self._cached_gtid_set_text((file.key, "before"), file.gtids_before.copy),
                gtids=self._cached_gtid_set_text((file.key, "in it"), partial(file.after.subtract, file.gtids_before)),
            )
            for file in files
        ]

    def _cached_gtid_set_text(self, key: tuple[str, str], make: Callable[[], GtidSet]) -> str:
        known = self._archived.get(key)
        if known is not None:
            return decompress_text(known)
        text = str(make())
        self._archived[key] = compress_text(text)
        return text


def get_archiver(channel: Channel) -> Archiver | None:
    """Return a channel's archiver, of which the core knows only a part."""
    return cast("Archiver | None", channel.archive)


@dataclass(eq=False, repr=False, kw_only=True)
class ArchiveOperations:
    """The admin operations that show and verify the archive, the copy of closed binlog files outside the cluster.

    `checks` is None if no archive is configured. `attempt` sends one request to the leader, like
    `LeaderRequestForwarder.try_forward_once`.
    """

    TAG = "binlog"

    channel: Callable[[str], Channel]
    checks: ArchiveVerifier | None
    attempt: Callable[..., Awaitable[tuple[bool, Any]]]
    _lists: ArchivedFileLister = field(default_factory=ArchivedFileLister, init=False)

    @Route(
        "GET",
        "/archive",
        name="archive",
        role=AdminApiRole.READ,
        summary="Show the status of the binlog archive, or null if none is configured",
    )
    async def status(self) -> ArchiveData | None:
        """Return the status of the binlog archive, or None if none is configured. If this node is not the one that
        uploads, ask the Raft leader for the latest recoverable time and GTID set.
        """
        archive = get_archiver(self.channel(""))
        if archive is None:
            return None
        status = describe_archive_status(archive)
        if status.files_missing and self.checks is not None:
            status.backup_after_gap = self.checks.find_backup_with_purged_gtids()
        if not status.archiving:
            with contextlib.suppress(KingbusError), trio.move_on_after(ARCHIVE_PROGRESS_CALL_SECONDS_MAX):
                _, end = await self.attempt("GET", ARCHIVE_PROGRESS_PATH, None, wait=False)
                if isinstance(end, dict):
                    status = status.model_copy(update=end)
        return status

    @ForwardedLeaderOperation("GET", ARCHIVE_PROGRESS_PATH)
    def end(self) -> dict[str, Any] | None:
        """Return the latest time and GTID set to which a database can be recovered from the binlog archive, or None if
        no archive is configured.
        """
        archive = get_archiver(self.channel(""))
        return describe_latest_recoverable_point(archive) if archive is not None else None

    @Route("GET", "/archive/files", role=AdminApiRole.READ, summary="The files in the archive", error_statuses=(503,))
    def archived(self) -> AsyncIterator[Sequence[ArchivedFileData]]:
        if (archive := get_archiver(self.channel(""))) is not None:
            archive.require_key()
        return self._lists.list_archived_files(archive)

    @Route(
        "POST",
        "/archive/verify",
        role=AdminApiRole.OPERATE,
        summary="Check the binlog archive's catalogue for faults",
        error_statuses=(409, 503),
        is_read_only_post=True,
    )
    async def verify_archive(self) -> ArchiveToVerifyData:
        """List the archived binlog files, with the faults that can be found without reading the files' contents. Raises
        UnavailableError if the archive cannot be reached.
        """
        checks = self._require_archive_checks()
        # Only a node with an archive has loaded this module, and an upgrade may have replaced its file since the start.
        from kingbus.archive.files.verify import list_accepted_gaps

        try:
            files, faults = await checks.files()
        except ArchiveError as error:
            raise UnavailableError(str(error), hint=error.hint) from error
        return ArchiveToVerifyData(
            files=[ArchivedSizeData(name=file.row.served_name, size=file.size) for file in files],
            faults=[ArchiveFaultData(**asdict(fault)) for fault in faults],
            gaps=[AcceptedGapData(file=name, missing_before=gtids) for name, gtids in list_accepted_gaps(files)],
        )

    @Route(
        "POST",
        "/archive/verify/file",
        role=AdminApiRole.OPERATE,
        summary="Read and check a part of an archived file",
        error_statuses=WRITE_ROUTE_ERROR_STATUSES,
        is_read_only_post=True,
    )
    async def verify_file(self, request: VerifyArchivedFile) -> VerifiedPartData:
        """Read one part of an archived binlog file and verify its checksums. Raises NotFoundError for an unknown file
        or part, and UnavailableError if the archive cannot be read.
        """
        try:
            found = await self._require_archive_checks().check(request.file, request.chunk)
        except ArchiveError as error:
            raise UnavailableError(str(error), hint=error.hint) from error
        if found is None:
            raise NotFoundError(
                f"the binlog file {request.file} is not in the archive, or has no chunk number {request.chunk}"
            )
        return VerifiedPartData(size=found.size, next_chunk=found.next_chunk, problem=found.problem or None)

    def upload_problems(self) -> Iterator[Problem]:
        """Yield a problem if this node's last attempt to upload binlog files to the archive has failed."""
        archive = get_archiver(self.channel(""))
        if archive is None or archive.key_error:
            return  # Yield nothing for a wrong archive key, which is reported as a separate problem.
        status = archive.status()
        if status.error:
            behind = f", {format_count_with_noun(status.files_behind, 'file')} behind" if status.files_behind else ""
            is_unread = are_archive_counts_unknown(status.files, archive.catalogue_read_error)
            if status.files_behind is None or (behind and is_unread):
                behind = ", and it is unknown how far it is behind"
            text = f"the archive is not written{behind}: {status.error}"
            yield Problem(code=ProblemCode.ARCHIVE_BEHIND, text=text)

    def _require_archive_checks(self) -> ArchiveVerifier:
        if self.checks is None:
            raise ConflictError("no archive is configured")
        return self.checks


def describe_archive_status(archive: Archiver) -> ArchiveData:
    """Build the admin API's status of the binlog archive from this node's archiver."""
    status, end = archive.status(), describe_latest_recoverable_point(archive)
    return ArchiveData(
        target=status.store_location,
        serving=status.serves_replicas,
        archiving=status.is_uploading_node,
        is_encrypted=status.is_encrypted,
        files=status.files,
        files_behind=status.files_behind,
        files_missing=status.files_missing,
        oldest=status.oldest_file_name or None,
        newest=status.newest_file_name or None,
        last_success=time_text(status.last_success),
        error=status.error,
        has_conflict=status.has_conflict,
        errors=status.error_count,
        damaged=list(status.damage_messages),
        unreadable=archive.catalogue_read_error or None,
        recoverable_until=end["recoverable_until"],
        recoverable_gtid_set=end["recoverable_gtid_set"] or "",
    )


def describe_latest_recoverable_point(archive: Archiver) -> dict[str, str | None]:
    """Return the latest time and GTID set to which a database can be recovered from the binlog archive, as fields of
    `ArchiveData`.
    """
    until, gtids = archive.latest_recoverable_point()
    return {"recoverable_until": time_text(until), "recoverable_gtid_set": str(gtids)}


def describe_archived_file(file: ArchivedFile, *, previous_gtids: str, gtids: str) -> ArchivedFileData:
    """Build the admin API's description of an archived binlog file. `previous_gtids` is the GTID set executed before
    the file, and `gtids` is the set that the file contains.
    """
    return ArchivedFileData(
        name=file.row.served_name,
        size=file.row.end_position,
        epoch=file.row.epoch,
        complete=is_binlog_file_complete(file.row),
        first_index=file.row.first_index,
        previous_gtids=previous_gtids,
        gtids=gtids,
        missing_before=str(missing_before(file.row)) or None,
        follows_gap=follows_accepted_gap(file.row),
        first_time=time_text(file.row.first_time),
        last_time=time_text(file.row.last_time),
        object=file.key,
        sha256=file.sha256,
        compression=file.compression,
    )
