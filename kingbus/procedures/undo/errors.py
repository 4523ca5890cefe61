"""The error of an undo that cannot be exact."""

from kingbus.errors import KingbusError


class RefusedError(KingbusError):
    """Nothing was changed. Besides what `hint` says, a recovery from a backup helps."""
