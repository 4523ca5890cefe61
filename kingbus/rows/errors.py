"""Defines the errors for logged rows that cannot be turned into exact SQL."""

from kingbus.errors import KingbusError


class NotReproducibleInSqlError(KingbusError):
    """A value or table that SQL cannot reproduce exactly."""


class TableAlteredError(NotReproducibleInSqlError):
    """The table is not defined as it was when its rows were logged."""
