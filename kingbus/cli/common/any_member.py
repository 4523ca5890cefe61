"""Lets long-running commands switch to another member if the current member stops answering."""

from contextlib import ExitStack, suppress
from functools import cache
from pathlib import Path
from typing import TYPE_CHECKING

from kingbus.admin.api.client_base import REPLY_SECONDS_MAX
from kingbus.api_types import ClusterMemberData
from kingbus.cli.common.cluster_identity import fetch_expected_cluster_identity
from kingbus.cli.common.connection import create_admin_client
from kingbus.cli.common.output import print_stderr
from kingbus.errors import KingbusError
from kingbus.net import resolver

if TYPE_CHECKING:
    from kingbus.admin.api.client import AdminClient

MEMBER_REQUEST_SECONDS_MAX = 3.0


class ClusterConnection:
    """An admin API connection that can switch to another cluster member when the current member stops answering. `api`
    is the client for the current member.
    """

    def __init__(self, stack: ExitStack, admin: str, token_file: Path | None) -> None:
        """Connect to the member at `admin` and fetch the member list. `stack` closes the clients.
        Raises KingbusError.
        """
        self._stack = stack
        self._admin = admin
        self._token_file = token_file
        self.api: AdminClient = stack.enter_context(create_admin_client(admin, token_file))
        self._members = self._fetch_members(REPLY_SECONDS_MAX)
        self._keep_member_names()
        self._announcer = fetch_expected_cluster_identity(self.api, self._members)

    def switch_member(self) -> bool:
        """Point `api` at a cluster member that answers, preferring a member that has caught up with the Raft leader.
        Return False if no member answers.
        """
        found = [each for each in map(self._probe_member, self._members) if each is not None]
        if not found:
            return False
        before = self.api.url
        current = [url for url, is_current in found if is_current]
        url = current[0] if current else found[0][0]
        if url != before:
            self.api = self._stack.enter_context(self._create_admin_client(url))
            print_stderr(f"kingbus: switching to another cluster member: going on with {url} instead of {before}")
            self.refresh_member_list()
        return True

    def refresh_member_list(self) -> None:
        """Fetch the list of cluster members again, because a long-running command such as `kingbus source guard`
        outlives membership changes.
        """
        with suppress(KingbusError):
            self._members = self._fetch_members(MEMBER_REQUEST_SECONDS_MAX)
        self._keep_member_names()

    def _fetch_members(self, seconds: float) -> list[ClusterMemberData]:
        """Fetch the member list, but not from a waiting node, which knows no other member's admin URL."""
        from kingbus.admin.api.client import AdminApiError, raise_if_waiting

        members = self.api.get_cluster(seconds=seconds)
        if not any(each.get("isLeader") for each in members):
            try:
                raise_if_waiting(self.api.get_status(seconds=seconds))
            except AdminApiError as error:
                # If the member has just died, its complete list leads to another one.
                if error.status or not all(each["adminURLs"] for each in members):
                    raise
        return members

    def _keep_member_names(self) -> None:
        """Look the members up now, because the name servers may fail with the current member."""
        resolver.keep("members", (url for each in self._members for url in each["adminURLs"][:1]))

    def _create_admin_client(self, url: str) -> "AdminClient":
        return create_admin_client(url, self._token_file, via=self._admin, announcer=self._announcer)

    def _probe_member(self, member: ClusterMemberData) -> tuple[str, bool] | None:
        """Test whether a cluster member answers. Return its admin URL and whether the member has caught up with the
        Raft leader, or None if it does not answer.

        The member id in the reply is verified, because a URL such as `http://127.0.0.1:9595` may lead to a node of
        another cluster from this machine.
        """
        from kingbus.admin.api.client import raise_if_waiting
        from kingbus.cli.common.member_client import is_catching_up

        for url in member["adminURLs"][:1]:
            with suppress(KingbusError), self._create_admin_client(url) as api:
                status = api.get_status(seconds=MEMBER_REQUEST_SECONDS_MAX)
                raise_if_waiting(status)
                if status["id"] == member["Id"]:
                    is_behind = is_catching_up(api, seconds=MEMBER_REQUEST_SECONDS_MAX)
                    return api.url, bool(status["leader"]) and not is_behind
        return None


class LazyClusterConnection:
    """A `ClusterConnection` that reads credentials and connects to the admin API only on first use, for commands that
    may not need the cluster at all.
    """

    def __init__(self, stack: ExitStack, admin: str, token_file: Path | None) -> None:
        self._member = cache(lambda: ClusterConnection(stack, admin, token_file))

    @property
    def api(self) -> "AdminClient":
        return self._member().api

    def switch_member(self) -> bool:
        return self._member().switch_member()
