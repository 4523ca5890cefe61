"""Reads from the binlog which rows of a foreign key's parent table have gained or lost a referenced key value. An undo
uses the result to avoid restoring a child row under the wrong parent.
"""

import hashlib
import heapq
from collections.abc import Iterator, Sequence
from enum import Enum, auto
from itertools import compress
from typing import NamedTuple

from kingbus.mysql.rows.errors import NotReproducibleInSqlError, TableAlteredError
from kingbus.mysql.rows.exact_rows import SqlLiteralRowImage
from kingbus.mysql.rows.sessions import NULL
from kingbus.mysql.servers.foreign_keys import ForeignKey
from kingbus.mysql.statements.statement import CHANGE_KIND_DELETE
from kingbus.recover.mistakes.log.changes import row_changes_of_event
from kingbus.recover.mistakes.log.decoders import RowDecoderCache
from kingbus.recover.mistakes.log.key_weights import KeyValueLiterals
from kingbus.recover.mistakes.log.later_log import LaterChangeCollector
from kingbus.recover.mistakes.log.mistakes import UnwantedTransactions
from kingbus.recover.mistakes.log.spools import RowEventGroup


class KeyChangeOrigin(Enum):
    MISTAKE = auto()
    UNDO = auto()
    """An earlier run of `kingbus recover undo` changed the parent row's key, whichever transactions that
    run reverted.
    """
    OTHERS = auto()


class ParentKeyChange(NamedTuple):
    """One change to the key value by which child rows refer to a row in a foreign key's parent table. `old` is empty
    for an INSERT and `new` for a DELETE; either is also empty if the value is NULL or was not logged.
    """

    old: KeyValueLiterals
    new: KeyValueLiterals
    turn: int
    origin: KeyChangeOrigin
    digest: bytes
    """A hash of the parent row's values after the change, or before the change if the row was deleted or its key set to
    NULL. Equal hashes show that a deleted row was later inserted again unchanged.
    """


def read_parent_key_changes(
    key: ForeignKey, mistake: UnwantedTransactions, later: LaterChangeCollector, decoders: RowDecoderCache
) -> Iterator[ParentKeyChange]:
    """Yield, in binlog order, each insert, delete or update in the parent table of the foreign key `key` that changed a
    referenced key value.

    Raises NotReproducibleInSqlError if the binlog does not show those changes.
    """
    if why := later.unread.get(key.parent_table):
        raise NotReproducibleInSqlError(why)
    # If a later ALTER TABLE prevents decoding a row event in full, only the referenced key columns are decoded.
    # Remember the DDL positions of such events, to avoid repeating the failed attempt.
    doubtful: set[int] = set()
    for run, mover in _parent_table_row_events(key, mistake, later):
        only = key.referenced_columns if run.ddl_position in doubtful else ()
        try:
            decoder = decoders.decoder_for_table_map(key.parent_table, run.table_map_event, run.ddl_position, only)
        except TableAlteredError:
            doubtful.add(run.ddl_position)
            decoder = decoders.decoder_for_table_map(
                key.parent_table, run.table_map_event, run.ddl_position, only := key.referenced_columns
            )
        names = [each.name.lower() for each in decoder.columns]
        places = list(map(names.index, key.referenced_columns))
        stored = [not each.is_generated for each in decoder.columns]
        for rows in decoder.decode_row_events(run.events):
            for before, whole in row_changes_of_event(rows):
                old, new = (
                    foreign_key_value_of_row_image(before, places),
                    foreign_key_value_of_row_image(whole, places),
                )
                if old == new:
                    continue
                if not all(new):
                    raise NotReproducibleInSqlError(
                        "a changed key of the parent table is missing from its row event, "
                        "because binlog_row_image was not FULL"
                    )
                old = old if all(old) else ()
                values = "\t".join(compress(whole if new else before, stored))
                if new and (only or key.parent_table in decoders.only):
                    # Hash no values if only some columns were decoded, because a subset of the columns cannot prove
                    # that the same row has come back.
                    values = ""
                yield ParentKeyChange(old, new, run.turn, mover, hashlib.sha256(values.encode()).digest())


def foreign_key_value_of_row_image(image: SqlLiteralRowImage, places: Sequence[int]) -> KeyValueLiterals:
    """Return the values at the column indexes `places` of a row image, as a foreign key value.
    Return an empty tuple if the image is empty or any of the values is NULL.
    """
    values = [image[at] for at in places] if image else []
    return () if NULL in values else tuple(values)


def _parent_table_row_events(
    key: ForeignKey, mistake: UnwantedTransactions, later: LaterChangeCollector
) -> Iterator[tuple[RowEventGroup, KeyChangeOrigin]]:
    """Yield the row events of a foreign key's parent table in binlog order. Each comes with its origin: a transaction
    to undo, an earlier undo, or any other transaction.

    If the transactions to undo only deleted from the parent table, their events are skipped, because a delete cannot
    give a key value to another row.
    """
    use = mistake.uses.get(key.parent_table)
    own = (
        mistake.iter_row_event_groups(key.parent_table) if use and use.row_change_kinds != {CHANGE_KIND_DELETE} else ()
    )
    yield from heapq.merge(
        ((run, KeyChangeOrigin.MISTAKE) for run in own),
        (
            (run, KeyChangeOrigin.UNDO if run.is_from_earlier_undo else KeyChangeOrigin.OTHERS)
            for run in later.iter_row_event_groups(key.parent_table)
        ),
        key=lambda each: each[0].turn,
    )
