"""The interface through which a procedure sends admin API requests to a member of the cluster."""

from typing import TYPE_CHECKING, Protocol

if TYPE_CHECKING:
    from kingbus.admin.api.client import AdminApiError, AdminClient

NO_REPLY = 0
UNAVAILABLE = 503


class Member(Protocol):
    """A client of the admin API that can move to another member."""

    @property
    def api(self) -> "AdminClient":
        """The API client of the member that is currently in use."""

    def change(self) -> bool:
        """Switch to another member that answers. Return False if no member answers."""


def should_retry(member: Member, error: "AdminApiError") -> bool:
    """Return whether a failed request should be retried, switching to another member if possible.

    A retry makes sense if the cluster has no leader, or if this member is unreachable and another
    member answers.
    """
    if error.status not in {NO_REPLY, UNAVAILABLE}:
        return False
    return member.change() or error.status == UNAVAILABLE
