"""For commands that take long: goes on with another member when the one that is asked is lost."""

from contextlib import ExitStack, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any

from kingbus.cli.common import client, complain
from kingbus.errors import KingbusError

if TYPE_CHECKING:
    from kingbus.admin.client import AdminClient

ASK_SECONDS_MAX = 3.0


class AnyMember:
    """`api` is the member to ask. The others are those that it names at the start."""

    def __init__(self, stack: ExitStack, admin: str, token_file: Path | None) -> None:
        """`stack` closes the clients. Raises KingbusErrors."""
        self._stack = stack
        self._admin = admin
        self._token_file = token_file
        self.api: AdminClient = stack.enter_context(client(admin, token_file, asks_others=True))
        self._members: list[dict[str, Any]] = self.api.ask("GET", "/cluster")

    def change(self) -> bool:
        """Take a member that answers, best one that knows a leader; False if there is none."""
        found = [each for each in map(self._reached, self._members) if each is not None]
        if not found:
            return False
        before = self.api.url
        with_leader = [url for url, has_leader in found if has_leader]
        url = with_leader[0] if with_leader else found[0][0]
        if url != before:
            self.api = self._stack.enter_context(self._client(url))
            complain(f"kingbus: going on with {url} instead of {before}")
        return True

    def _client(self, url: str) -> "AdminClient":
        return client(url, self._token_file, via=self._admin)

    def _reached(self, member: dict[str, Any]) -> tuple[str, bool] | None:
        """Its URL, and whether it knows a leader; None if it does not answer there.

        From here, a URL such as the default one may lead to a node of another cluster.
        """
        for url in member["adminURLs"][:1]:
            with suppress(KingbusError), self._client(url) as api:
                status = api.ask("GET", "/status", seconds=ASK_SECONDS_MAX)
                if status["id"] == member["Id"]:
                    return api.url, bool(status["leader"])
        return None
