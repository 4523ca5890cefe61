"""Tells a reader that stands before the relay's start to catch up at the source. This module does no I/O."""

from kingbus.mysql.protocol import errors
from kingbus.mysql.protocol.errors import MySQLError
from kingbus.relay.log.served_rows import ReadOnlyChannelState


def explain_early_offset(error: MySQLError, state: ReadOnlyChannelState) -> MySQLError:
    """Extend `error`, which refuses an offset before the oldest file, if the relay has left older files at its source.

    A relay that began at `earliest` has not: the source had purged them.
    """
    config, first = state.source_config, state.files[0] if state.files else None
    if config is None or config.start_from in {"", "earliest"}:
        return error
    if first is not None and (first.ordinal != 1 or first.cut_position):
        return error
    return errors.before_start_error(error)


def explain_early_file(error: MySQLError, name: str, state: ReadOnlyChannelState) -> MySQLError:
    """Do the same for `error`, which refuses the unknown file `name`, if that precedes the oldest file."""
    stem, _, number = name.rpartition(".")
    first_stem, _, first_number = (state.files[0].name if state.files else "").rpartition(".")
    is_numbered = number.isascii() and number.isdigit()
    if stem == first_stem and is_numbered and (len(number), number) < (len(first_number), first_number):
        return explain_early_offset(error, state)
    return error
