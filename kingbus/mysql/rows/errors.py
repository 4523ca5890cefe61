"""Defines the errors for binlog row events whose values cannot be converted into SQL that writes exactly the same
values.
"""

from kingbus.base.errors import KingbusError


class NotReproducibleInSqlError(KingbusError):
    """A value from a binlog row event cannot be written back exactly with SQL, or its table is of an
    unsupported kind.
    """


class TableAlteredError(NotReproducibleInSqlError):
    """The table has been altered since the binlog row events were written, so their rows no longer fit its
    definition.
    """
