"""Refuses wider `tables` and weaker TLS that may only come from a configuration file that is cut off. No I/O."""

from collections.abc import Sequence
from typing import Final

import yaml

from kingbus.admin.api.errors import ConflictError
from kingbus.base.inputs.table_patterns import list_widening_patterns
from kingbus.base.texts import escape_and_truncate, format_shell_arguments
from kingbus.relay.state.accounts import ANY_HOST

_END_MARKER: Final = "..."


def ends_in_open_user(text: str) -> bool:
    """Tell whether more text could add `tables` to the last user of a configuration, or continue that user's list."""
    try:
        if any(isinstance(each, yaml.DocumentEndEvent) and each.explicit for each in yaml.parse(text, yaml.SafeLoader)):
            return False
        root = yaml.compose(text, yaml.SafeLoader)
    except yaml.YAMLError:
        return True
    if not isinstance(root, yaml.MappingNode) or root.flow_style or not root.value:
        return False
    key, users = root.value[-1]
    if key.value != "users" or not isinstance(users, yaml.SequenceNode) or users.flow_style or not users.value:
        return False
    user = users.value[-1]
    if not isinstance(user, yaml.MappingNode) or user.flow_style:
        return False
    key, tables = user.value[-1]
    if key.value != "tables":
        return all(each.value != "tables" for each, _ in user.value)
    return tables.style not in {"'", '"'} if isinstance(tables, yaml.ScalarNode) else not tables.flow_style


def refuse_cut_tables(name: str, before: Sequence[str], after: Sequence[str], *, exists: bool, is_open: bool) -> None:
    """Raise ConflictError if a user's list has vanished, or has lost its end where the file ends.

    `before` is the stored list, or the last one of a user that no longer `exists`. `is_open` is the result of
    `ends_in_open_user`, for the last user.
    """
    widening = list_widening_patterns(before, after)
    if widening and exists and not after:
        raise ConflictError(
            f"`tables` of user {name} has vanished, as in a file that is cut off, so the stored list stays",
            hint='to send the user every table, write `tables: ["*.*"]`, or run '
            f"`kingbus user set {format_shell_arguments(name, host=ANY_HOST)} --all-tables`",
        )
    is_shortened = ",".join(before).startswith(",".join(after)) or any(each.startswith("!") for each in widening)
    if widening and is_open and is_shortened:
        raise ConflictError(
            f"the file ends within user {name} and may be cut off: it would widen the user's tables, "
            f"which were {escape_and_truncate(','.join(before))}",
            hint=f"if the file is complete, add a last line with only `{_END_MARKER}`",
        )


def refuse_cut_tls(stored_mode: str) -> None:
    """Raise ConflictError if the default TLS mode, which a file without one gets, is weaker than the stored mode."""
    if stored_mode not in {"disabled", "preferred"}:
        raise ConflictError(
            f"the source's TLS mode has vanished, as in a file that is cut off, so {stored_mode} stays",
            hint="to allow that, write `mode: preferred` in the source's `tls`",
        )
