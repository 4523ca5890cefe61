"""Defines what a part of the configuration provides, so that changes of the files are applied to it."""

from collections.abc import Collection, Mapping
from typing import Protocol

from kingbus.daemon.configured.node_files import NodeFiles
from kingbus.daemon.configured.statements import Change, Statement


class Topic(Protocol):
    """One kind of subject, such as the users. `describe` runs at every member, and the other methods at the leader."""

    retry_seconds_max: float
    """The longest pause before a refused change is tried again."""
    history_keys: Collection[str]
    """The keys whose earlier values are remembered, for `Change.outdated`."""

    def owns(self, subject: str) -> bool:
        """Tell whether the subject is of this kind."""

    def describe(self, files: NodeFiles, noted: Collection[str]) -> Mapping[str, Statement]:
        """Return what the files say, by subject, without what is unknown. `noted` has the subjects with a note."""

    def held(self, subject: str) -> str:
        """Return a text for what the log holds. If it changes after a refusal, the refused change is given up."""

    async def may_retry(self, subject: str) -> bool:
        """Tell whether it is safe to try a refused change again now."""

    async def apply(self, subject: str, change: Change) -> None:
        """Apply a change, which may come twice. Raise a KingbusError to refuse it; one with status 503 postpones it."""
