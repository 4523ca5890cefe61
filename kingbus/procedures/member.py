"""The member of the cluster that a procedure asks."""

from typing import TYPE_CHECKING, Protocol

if TYPE_CHECKING:
    from kingbus.admin.api.client import AdminClient


class Member(Protocol):
    """A client of the admin API that can move to another member."""

    @property
    def api(self) -> "AdminClient":
        """The member to ask now."""

    def change(self) -> bool:
        """Switch to a member that answers; False if none does."""
