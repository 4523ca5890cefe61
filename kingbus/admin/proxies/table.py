"""Remembers which proxies ask this node for the primary, and what their files list."""

from collections.abc import Sequence


class ProxyTable:
    """The proxies that have asked this node lately."""

    def note(self, *, address: str, name: str, channel: str, servers: Sequence[str], nodes: Sequence[str]) -> None:
        """Record the question of a proxy that says what its file lists."""

    def note_check(self, *, address: str, channel: str, server: str) -> None:
        """Record a question about one server."""
