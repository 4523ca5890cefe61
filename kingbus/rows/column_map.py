"""How to decode the rows of a table that was altered since. `kingbus.columns` works it out."""

from collections.abc import Callable
from dataclasses import dataclass, field

from kingbus.rows.definitions import Definition


@dataclass(slots=True, kw_only=True)
class ColumnMap:
    """`then` and `places` have an entry for each logged column."""

    then: tuple[Definition, ...] = ()
    """The types as they were logged, with today's names. Dropped columns are hidden."""
    places: tuple[int | None, ...] = ()
    """The numbers in today's definition; None for a dropped or hidden column."""
    wideners: dict[int, Callable[[str], str]] = field(default_factory=dict)
    """For logged columns, what spells a literal as today's type does."""
    added: dict[str, str] = field(default_factory=dict)
    """The constant that existing rows got in each added column that is not generated."""
    unknown: dict[str, str] = field(default_factory=dict)
    """For the other added columns, why their values cannot be told."""
    unsure: dict[int, str] = field(default_factory=dict)
    """Warnings for logged columns whose former sign or character set is assumed.

    They do not apply to integers without the highest bit, nor to ASCII text.
    """
    suspect: dict[int, str] = field(default_factory=dict)
    """Refusals that replace those warnings, where a statement names what it may have changed."""
    if_converted: dict[str, str] = field(default_factory=dict)
    """By today's name, the refusal if rows show that an assumed sign or member has changed."""
    assumed: tuple[str, ...] = ()
    """Warnings that apply whatever the values."""
