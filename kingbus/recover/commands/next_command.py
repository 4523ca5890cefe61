"""Builds the follow-up command that `kingbus binlog find` suggests for its results."""

from collections.abc import Mapping, Sequence
from typing import Any, Final

from kingbus.base.texts import quote_shell_words

_ROW_CHANGE_KINDS: Final = frozenset({"insert", "update", "delete"})


def suggest_follow_up_command(
    transactions: Sequence[Mapping[str, Any]], options: Mapping[str, object], primary: str = ""
) -> str:
    """Return a hint with a follow-up command for the last transaction that `kingbus binlog find` listed: a dry run of
    `kingbus recover undo`, or `kingbus recover plan`. Return "" if there is no transaction with a GTID.

    The `options` that are set, such as --admin and --channel, are repeated in the suggested command. An undo is aimed
    at `primary`, if known. A restored backup is on another server.
    """
    if not transactions or not transactions[-1]["gtid"]:
        return ""
    last = transactions[-1]
    which = "it" if len(transactions) == 1 else "the last one"
    has_rows = last["rows"] and _ROW_CHANGE_KINDS.issuperset(last["changes"]) and not last.get("xa")
    target = "HOST:PORT"
    if has_rows and "side" not in last:
        target = primary or target
        line = f"To see what undoing {which} would do: kingbus recover undo"
    elif last.get("side") == "before":
        line = f"To bring a restored backup up to {which}: kingbus recover plan --after"
    else:
        line = f"To bring a restored backup to just before {which}: kingbus recover plan --before"
    words = [last["gtid"], "--target", target, "--as", "USER"]
    words += [word for name, value in options.items() if value for word in (name, str(value))]
    return f"{line} {quote_shell_words(words)}"
