"""A MySQL binlog relay cluster: one stream from the source, kept by Raft, served to replicas."""

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    __version__: str
else:

    def __getattr__(name: str) -> str:
        """Find `__version__` on first use: most commands do not need it."""
        if name != "__version__":
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        from kingbus.version import program_version

        return program_version()
