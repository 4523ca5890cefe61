"""The two requests of a failover: what the relay says of a candidate, and the change to it."""

from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from kingbus.cli.any_member import AnyMember
from kingbus.cli.common import of_channel, query_of

if TYPE_CHECKING:
    from kingbus.admin.client import AdminApiError, AdminClient

ASK_SECONDS_MAX = 30.0
NO_REPLY = 0
CONFLICT = 409
SOURCE_REFUSED = 502
UNAVAILABLE = 503


@dataclass(frozen=True, slots=True, kw_only=True)
class Request:
    """A failover to `to`; if that is empty, to the next candidate. Methods raise AdminApiError."""

    to: str
    channel: str = ""
    accept_errant: str = ""
    accept_loss: bool = False
    accept_unproven: bool = False

    def _given(self) -> dict[str, Any]:
        """Only what is set, because members of 0.2.0 refuse fields that they do not know."""
        fields = {
            "to": self.to,
            "accept_errant": self.accept_errant,
            "accept_loss": self.accept_loss,
            "accept_unproven": self.accept_unproven,
        }
        return {name: value for name, value in fields.items() if value}

    def compare(self, api: "AdminClient", *, ignores_old_source: bool = False) -> dict[str, Any]:
        """The candidate, as `GET /binlog/syncer/candidates` shows it."""
        given = self._given() | ({"accept_loss": True} if ignores_old_source else {})
        query = {name: "true" if value is True else value for name, value in given.items()}
        (found,) = compared(api, self.channel, **query)
        return found

    def change(self, api: "AdminClient", *, is_repeatable: bool = False) -> dict[str, Any]:
        """The cluster's reply. If it `is_repeatable`, a change that is already made succeeds."""
        from kingbus.admin.client import AdminApiError

        body = of_channel(self.channel, self._given())
        try:
            facts: dict[str, Any] = api.ask("PUT", "/binlog/syncer/failover", body)
        except AdminApiError as error:
            if not (is_repeatable and "already pulls from" in str(error)):
                raise
            return {"mysql_addr": self.to, "notes": []}
        return facts


def compared(api: "AdminClient", channel: str, **only: str) -> list[dict[str, Any]]:
    path = "/binlog/syncer/candidates" + query_of(channel, **only)
    found: list[dict[str, Any]] = api.ask("GET", path, seconds=ASK_SECONDS_MAX)
    return found


def outlasts(member: AnyMember, error: "AdminApiError") -> bool:
    """Whether to go on: the leader is lost, or the member is and another one answers."""
    if error.status not in {NO_REPLY, UNAVAILABLE}:
        return False
    return member.change() or error.status == UNAVAILABLE
