"""Builds the problems that the archive's checks of itself find. Does no I/O."""

from collections.abc import Sequence
from typing import Final

from kingbus.base.problems import Problem, ProblemCode
from kingbus.base.texts import format_count_with_noun, quote_shell_word

NAMES_SHOWN_MAX: Final = 5


def build_not_shared_problem(location: str, members: Sequence[str], *, is_directory: bool) -> Problem:
    """Say that this node's archive lacks what the named members have in theirs."""
    text = f"its archive {location} is not that of {', '.join(members)}, which has binlog data that this one lacks"
    if is_directory:
        return Problem(code=ProblemCode.ARCHIVE_NOT_SHARED, text=text)
    action = "copy the missing objects into one bucket, and give every member the same archive.to and archive.endpoint"
    advice = f"{action}. Replace no object that is there, and then restart one member at a time"
    return Problem(code=ProblemCode.ARCHIVE_NOT_SHARED, text=text, action=action, advice=advice)


def build_lost_problem(location: str, count: int, oldest: str) -> Problem:
    """Say that files are gone. `oldest` is the first one's name, or "" if its catalogue entry is gone too."""
    which = f", beginning with {oldest}" if oldest else " at its beginning"
    return Problem(
        code=ProblemCode.ARCHIVE_LOST,
        text=f"the archive {location} has lost {format_count_with_noun(count, 'binlog file')}{which}, which kingbus "
        "did not delete and the log no longer has",
    )


def build_unreadable_problem(error: str) -> Problem:
    """Say that the store has an old file, but does not hand it out."""
    action = "make the archive's old files readable again: restore them from a cold storage class, or allow reading"
    return Problem(
        code=ProblemCode.ARCHIVE_LOST,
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
        code=ProblemCode.BACKUP_INCOMPLETE,
        text=f"the noted {'backups' if names[1:] else 'backup'} {shown} cannot be rolled forward with the binlog "
        "files in the log and the archive",
        action=f"put the missing files back into the archive, or make sure of a newer backup and run {forget}",
        advice="put the missing files back into the archive, with their catalogue entries. Otherwise make a new "
        f"backup unless `kingbus backup list` shows a complete one, and forget each that is not: {forget}",
    )
