"""Provides a late-bound reference, which breaks circular dependencies between a node's components during
construction.
"""


class LateBoundReference[T]:
    """A placeholder for an object that is built later. After `set_target_once`, a call returns the object."""

    def __init__(self) -> None:
        self._value: T | None = None

    def set_target_once(self, value: T) -> None:
        """Set the object that calls will return. This may be done only once."""
        assert self._value is None, "already bound"
        self._value = value

    def __call__(self) -> T:
        """Return the object that was passed to `set_target_once`. Do not call this while the node's components are
        still being constructed, because `set_target_once` may not have run yet.
        """
        assert self._value is not None, "used before it was built"
        return self._value
