"""Builds the problems that the archive's checks of itself find, and the warning for an archive that stays above its age
or size limit, with advice for each cause. Does no I/O.
"""

from collections.abc import Sequence
from typing import Final

from kingbus.archive.node.keep_policy import RetentionLimitExceededReport
from kingbus.archive.problems import ArchiveProblem
from kingbus.base.problems import Effect, Problem
from kingbus.base.texts import format_count_with_noun, quote_shell_word

NAMES_SHOWN_MAX: Final = 5

_RAISE_LIMIT_ADVICE: Final = (
    "To keep the files instead, raise archive.keep or archive.keep-size on every member, and restart one at a time"
)


def build_over_limit_problem(excess: RetentionLimitExceededReport) -> Problem:
    """Build the `kingbus status` warning for an archive that exceeds its age or size limit. The warning says why the
    old binlog files are not deleted, and what the operator can do.
    """
    cause, action, advice = _describe_cause_and_action(excess)
    return Problem(
        code=ArchiveProblem.ARCHIVE_OVER_LIMIT,
        text=f"the archive is {format_count_with_noun(excess.excess_file_count, 'file')} "
        f"over its limit, because {cause}",
        action=action,
        advice=f"{advice or action}. {_RAISE_LIMIT_ADVICE}",
        effect=Effect.WAITS if excess.reason == "reader" else Effect.NONE,
    )


def _describe_cause_and_action(excess: RetentionLimitExceededReport) -> tuple[str, str, str]:
    """Return why the archive is over its retention limit, what the operator should do, and longer advice if there is
    any.
    """
    name = excess.name
    match excess.reason:
        case "log":
            purge = f"kingbus binlog purge --to {quote_shell_word(excess.oldest_file_within_limit)}"
            action = "set a shorter retain.for on every member, and restart one at a time"
            advice = (
                "set retain.for on every member so that the log holds less than the archive may, "
                "and restart one at a time. The log also keeps retain.files-min files, and the "
                "files of replicas seen within retain.replicas-for. To release the files once, "
                f"even those that a disconnected replica still needs: `{purge}`"
            )
            return (
                f"the log still holds {name} on the nodes, so a deleted copy would be archived again",
                action,
                advice,
            )
        case "backup":
            forget = f"kingbus backup forget {quote_shell_word(name)}"
            return (
                f"backup {name} needs these binlog files to be rolled forward",
                (
                    "register a newer backup if there is none, then release the old backup's binlog files with "
                    f"`{forget}`"
                ),
                "",
            )
        case "recovery":
            remove = f"kingbus recover remove {quote_shell_word(name)}"
            return (
                f"recovery {name} needs them",
                f"finish the point-in-time recovery, or run `{remove}` if that recovery is abandoned",
                "",
            )
        case "reader":
            return (
                f"{name} is being read",
                (
                    "wait until the replica, search or verification that reads the archived file has finished, or stop "
                    "it"
                ),
                "",
            )
        case "member":
            return (
                "a member does not say which archived files it is reading, so none can be deleted safely",
                "start or reconnect the member that `kingbus status` shows as unreachable",
                "",
            )
        case "key":
            return (
                "older archived files are encrypted with a key that is not in this member's key file",
                "copy the file in archive.encrypt.key-file from a member that has the key",
                "",
            )


def build_not_shared_problem(location: str, members: Sequence[str], *, is_directory: bool) -> Problem:
    """Say that this node's archive lacks what the named members have in theirs."""
    text = f"its archive {location} is not that of {', '.join(members)}, which has binlog data that this one lacks"
    if is_directory:
        return Problem(code=ArchiveProblem.ARCHIVE_NOT_SHARED, text=text)
    action = "copy the missing objects into one bucket, and give every member the same archive.to and archive.endpoint"
    advice = f"{action}. Replace no object that is there, and then restart one member at a time"
    return Problem(code=ArchiveProblem.ARCHIVE_NOT_SHARED, text=text, action=action, advice=advice)


def build_lost_problem(location: str, count: int, oldest: str) -> Problem:
    """Say that files are gone. `oldest` is the first one's name, or "" if its catalogue entry is gone too."""
    which = f", beginning with {oldest}" if oldest else " at its beginning"
    return Problem(
        code=ArchiveProblem.ARCHIVE_LOST,
        text=f"the archive {location} has lost {format_count_with_noun(count, 'binlog file')}{which}, which kingbus "
        "did not delete and the log no longer has",
    )


def build_unreadable_problem(error: str) -> Problem:
    """Say that the store has an old file, but does not hand it out."""
    action = "make the archive's old files readable again: restore them from a cold storage class, or allow reading"
    return Problem(
        code=ArchiveProblem.ARCHIVE_LOST,
        text=f"the archive's old binlog files cannot be read: {error}",
        action=action,
        advice=f"{action}. Remove the lifecycle rule that has moved them. `kingbus archive verify` names the files",
    )


def build_incomplete_backups_problem(names: Sequence[str]) -> Problem:
    """Say that the named backups cannot be rolled forward."""
    shown = ", ".join(names[:NAMES_SHOWN_MAX])
    if len(names) > NAMES_SHOWN_MAX:
        shown += f" and {len(names) - NAMES_SHOWN_MAX} more"
    forget = f"`kingbus backup forget {quote_shell_word(names[0])}`"
    return Problem(
        code=ArchiveProblem.BACKUP_INCOMPLETE,
        text=f"the noted {'backups' if names[1:] else 'backup'} {shown} cannot be rolled forward with the binlog "
        "files in the log and the archive",
        action=f"put the missing files back into the archive, or make sure of a newer backup and run {forget}",
        advice="put the missing files back into the archive, with their catalogue entries. Otherwise make a new "
        f"backup unless `kingbus backup list` shows a complete one, and forget each that is not: {forget}",
    )
