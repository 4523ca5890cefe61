"""Defines the interface through which multi-step operations, such as a failover or an undo, send admin API requests to
a node of the kingbus cluster.
"""

from typing import TYPE_CHECKING, Protocol

if TYPE_CHECKING:
    from kingbus.admin.api.client import AdminClient

HTTP_STATUS_NO_REPLY = 0


class ClusterConnection(Protocol):
    """A connection to the kingbus cluster's admin API that can switch to another node when the current node stops
    answering.
    """

    @property
    def api(self) -> AdminClient:
        """The admin API client for the cluster node that currently receives the requests."""

    def switch_member(self) -> bool:
        """Send future admin API requests to another cluster node that answers. Return False if no node answers."""
