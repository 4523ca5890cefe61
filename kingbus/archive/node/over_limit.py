"""Builds the `kingbus status` warning for a binlog archive that stays above its age or size limit, with advice for each
cause. Does no I/O.
"""

from typing import Final

from kingbus.archive.node.keep_policy import RetentionLimitExceededReport
from kingbus.base.problems import Effect, Problem, ProblemCode
from kingbus.base.texts import format_count_with_noun, quote_shell_word

_RAISE_LIMIT_ADVICE: Final = (
    "To keep the files instead, raise archive.keep or archive.keep-size on every member, and restart one at a time"
)


def build_over_limit_problem(excess: RetentionLimitExceededReport) -> Problem:
    """Build the `kingbus status` warning for an archive that exceeds its age or size limit. The warning says why the
    old binlog files are not deleted, and what the operator can do.
    """
    cause, action, advice = _describe_cause_and_action(excess)
    return Problem(
        code=ProblemCode.ARCHIVE_OVER_LIMIT,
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
