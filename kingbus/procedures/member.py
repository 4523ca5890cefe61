"""The interface through which a procedure sends admin API requests to a member of the cluster."""

from typing import TYPE_CHECKING, Protocol

if TYPE_CHECKING:
    from kingbus.admin.api.client import AdminApiError, AdminClient

HTTP_STATUS_NO_REPLY = 0
HTTP_STATUS_UNAVAILABLE = 503


class ClusterConnection(Protocol):
    """A client of the admin API that can move to another member."""

    @property
    def api(self) -> "AdminClient":
        """The API client of the member that is currently in use."""

    def switch_member(self) -> bool:
        """Switch to another member that answers. Return False if no member answers."""


def should_retry(member: ClusterConnection, error: "AdminApiError") -> bool:
    """Return whether a failed request should be retried, switching to another member if possible.

    A retry makes sense if the cluster has no leader, or if this member is unreachable and another
    member answers.
    """
    if error.status not in {HTTP_STATUS_NO_REPLY, HTTP_STATUS_UNAVAILABLE}:
        return False
    return member.switch_member() or error.status == HTTP_STATUS_UNAVAILABLE
