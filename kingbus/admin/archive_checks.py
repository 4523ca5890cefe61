"""Checks of the archive by the node that receives the request; `archive.checking` does the work."""

from typing import TYPE_CHECKING

from kingbus.admin import replies, schema
from kingbus.admin.errors import ConflictError, NotFoundError, UnavailableError
from kingbus.archive.errors import ArchiveError

if TYPE_CHECKING:
    from kingbus.archive.checking import ArchiveChecks


async def files_to_verify(checks: "ArchiveChecks | None") -> replies.ArchiveToVerifyData:
    """The archived files, and faults found without reading them. Raises UnavailableError."""
    from kingbus.archive.verify import accepted_gaps

    try:
        files, faults = await _configured(checks).files()
    except ArchiveError as error:
        raise UnavailableError(str(error), hint=error.hint) from error
    return replies.ArchiveToVerifyData(
        files=[
            replies.ArchivedSizeData(name=file.row.served_name, size=file.size) for file in files
        ],
        faults=[
            replies.ArchiveFaultData(file=fault.file, problem=fault.problem) for fault in faults
        ],
        gaps=[
            replies.AcceptedGapData(file=name, missing_before=gtids)
            for name, gtids in accepted_gaps(files)
        ],
    )


async def verify_part(
    checks: "ArchiveChecks | None", wanted: schema.VerifyArchivedFile
) -> replies.VerifiedPartData:
    """Read and check a part of an archived file. Raises NotFoundError and UnavailableError."""
    try:
        found = await _configured(checks).check(wanted.file, wanted.chunk)
    except ArchiveError as error:
        raise UnavailableError(str(error), hint=error.hint) from error
    if found is None:
        raise NotFoundError(f"{wanted.file} is not in the archive, or has no such part")
    return replies.VerifiedPartData(
        size=found.size, next_chunk=found.next_chunk, problem=found.problem or None
    )


def _configured(checks: "ArchiveChecks | None") -> "ArchiveChecks":
    if checks is None:
        raise ConflictError("no archive is configured")
    return checks
