"""Lets long-running commands switch to another member if the current member stops answering, and repeat a request
while a relay without GTIDs is looking for its place in a server's binary log.
"""

import threading
import time
from collections.abc import Callable
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from typing import Final

from kingbus.admin.api.client import AdminApiError, AdminClient, raise_if_waiting
from kingbus.admin.api.client_base import REPLY_SECONDS_MAX
from kingbus.admin.api.codes import CATCHING_UP, SEARCHING, SOURCE_BEHIND
from kingbus.base.api_types import ClusterMemberData
from kingbus.base.background import run_in_daemon_thread
from kingbus.base.errors import KingbusError
from kingbus.base.net import resolver
from kingbus.cli.common.connection import create_admin_client
from kingbus.cli.common.logins import ClusterIdentity, fetch_cluster_identity
from kingbus.cli.common.output import print_stderr

MEMBER_REQUEST_SECONDS_MAX = 3.0
_MEMBER_LIST_SECONDS = 3.0
_HEAD_START_SECONDS = 0.25
"""How long the present member may take to answer, before the others are asked too."""
_BETTER_ANSWER_SECONDS = 0.5
"""Once a member has answered that it is not ready, how long the others may take to do better."""

LEADERLESS_SECONDS_MAX: Final = 60.0
"""How long a search waits for the next leader, which begins it again."""
_SEARCH_PAUSE_SECONDS: Final = 0.5


@dataclass(frozen=True, slots=True)
class _Answer:
    url: str
    is_current: bool
    """Whether the member has a leader, and has caught up with it."""
    is_ready: bool
    """Whether it has no other trouble either, such as a full disk."""
    received_at: float


def _list_ids(members: list[ClusterMemberData]) -> set[str]:
    return {each["Id"] for each in members}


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
        self._switching = threading.Lock()
        """A guard's threads share this object, and must not take each other's answers."""
        self._probed = threading.Condition()
        self._pending: set[str] = set()
        """The admin URLs that are being asked."""
        self._answers: list[_Answer] = []
        """The answers since the last switch. One that comes too late for a switch serves the next."""
        self.api: AdminClient = stack.enter_context(create_admin_client(admin, token_file))
        self._members = self._fetch_members(REPLY_SECONDS_MAX)
        self._keep_member_names()
        self._announcer = fetch_cluster_identity(self.api)
        self._closed = threading.Event()
        stack.callback(self._closed.set)
        run_in_daemon_thread(self._follow_members)

    @property
    def admin_urls(self) -> list[str]:
        """The members' own admin URLs."""
        return [url for each in self._members for url in each["adminURLs"]]

    def _follow_members(self) -> None:
        """Keep the member list fresh, because it is needed when the present member can no longer give it."""
        while not self._closed.wait(_MEMBER_LIST_SECONDS):
            self.refresh_member_list()

    def switch_member(self) -> bool:
        """Point `api` at a member that answers, and return False if none does.

        A ready member is preferred, and then the present one. Nobody waits for a silent member while another answers.
        """
        before = self.api.url
        if not (answers := self._collect_answers(before)):
            return False
        url = max(answers, key=lambda each: (each.is_current, each.is_ready, each.url == before)).url
        if url != before:
            self.api = self._stack.enter_context(self._create_admin_client(url))
            print_stderr(f"kingbus: switching to another cluster member: going on with {url} instead of {before}")
            self.refresh_member_list()
        return True

    def reconnect(self) -> None:
        """Replace `api` with a client that has the present TLS options."""
        self.api = self._stack.enter_context(self._create_admin_client(self.api.url))

    def _collect_answers(self, present: str) -> list[_Answer]:
        def is_settled() -> bool:
            return any(each.is_current and each.is_ready for each in self._answers)

        ids = {url: each["Id"] for each in self._members for url in each["adminURLs"][:1]}
        with self._switching, self._probed:
            since = time.monotonic() - MEMBER_REQUEST_SECONDS_MAX
            self._answers = [each for each in self._answers if each.received_at > since and each.url != present]
            if present in ids:
                self._start_probe(present, ids.pop(present))
                self._probed.wait_for(lambda: present not in self._pending, _HEAD_START_SECONDS)
            if not is_settled():
                for url, member_id in ids.items():
                    self._start_probe(url, member_id)
                # Each probe ends by its own timeouts.
                self._probed.wait_for(lambda: self._answers or not self._pending)
                self._probed.wait_for(lambda: is_settled() or not self._pending, _BETTER_ANSWER_SECONDS)
            answers, self._answers = self._answers, []
        return answers

    def _start_probe(self, url: str, member_id: str) -> None:
        def probe() -> None:
            answer = None
            try:
                answer = self._probe_member(url, member_id)
            finally:
                with self._probed:
                    self._pending.remove(url)
                    self._answers += [answer] if answer else []
                    self._probed.notify_all()

        if url not in self._pending:
            self._pending.add(url)
            threading.Thread(target=probe, daemon=True).start()

    def refresh_member_list(self) -> None:
        """Fetch the list of cluster members again, because a long-running command such as `kingbus source guard`
        outlives membership changes.
        """
        api = self.api
        with suppress(KingbusError):
            members = self._fetch_members(MEMBER_REQUEST_SECONDS_MAX)
            # A new cluster has no identity until after its first election, and a restored one draws another.
            is_outdated = not self._announcer.drawn or _list_ids(members) != _list_ids(self._members)
            if is_outdated and api is self.api:
                found = fetch_cluster_identity(api)
                self._announcer = found if found != ClusterIdentity() else self._announcer
            self._members = members
        self._keep_member_names()

    def _fetch_members(self, seconds: float) -> list[ClusterMemberData]:
        """Fetch the member list, but not from a waiting node, which knows no other member's admin URL."""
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
        urls = [url for each in self._members for url in each["adminURLs"][:1]]
        resolver.keep("members", urls)
        resolver.note_site("members", urls)

    def _create_admin_client(self, url: str) -> AdminClient:
        return create_admin_client(url, self._token_file, via=self._admin, announcer=self._announcer)

    def _probe_member(self, url: str, member_id: str) -> _Answer | None:
        """Ask a member whether it has caught up with a leader. Return None if it does not answer.

        The member id in the reply is verified, because a URL such as `http://127.0.0.1:9595` may lead to a node of
        another cluster from this machine.
        """
        from kingbus.cli.common.member_client import fetch_unready_code

        with suppress(KingbusError), self._create_admin_client(url) as api:
            status = api.get_status(seconds=MEMBER_REQUEST_SECONDS_MAX)
            raise_if_waiting(status)
            if status["id"] == member_id:
                code = fetch_unready_code(api, seconds=MEMBER_REQUEST_SECONDS_MAX)
                return _Answer(api.url, bool(status["leader"]) and code != CATCHING_UP, code is None, time.monotonic())
        return None


class LazyClusterConnection:
    """A `ClusterConnection` that reads credentials and connects to the admin API only on first use, for commands that
    may not need the cluster at all.
    """

    def __init__(self, stack: ExitStack, admin: str, token_file: Path | None) -> None:
        self._member = cache(lambda: ClusterConnection(stack, admin, token_file))

    @property
    def api(self) -> AdminClient:
        return self._member().api

    def switch_member(self) -> bool:
        return self._member().switch_member()


class ServerBehindError(KingbusError):
    """The new source has not caught up in time. The relay keeps replicating from its current source."""


def repeat_while_searching[T](
    member: ClusterConnection,
    ask: Callable[[AdminClient, bool], T],
    report: Callable[[str], None],
    *,
    catch_up_seconds: float = 0.0,
) -> T:
    """Return the reply to `ask`, whose second argument says whether it is a repetition.

    A server that is behind gets `catch_up_seconds`. Raises ServerBehindError after those, or AdminApiError.
    """
    began, heard_at, said = time.monotonic(), None, ""
    while True:
        try:
            return ask(member.api, heard_at is not None)
        except AdminApiError as error:
            now = time.monotonic()
            if error.code == SOURCE_BEHIND and 0 < catch_up_seconds <= now - began:
                raise ServerBehindError(f"nothing has changed: {error}", hint=error.hint) from error
            if error.code == SEARCHING or (error.code == SOURCE_BEHIND and catch_up_seconds):
                heard_at = now
            elif not (
                heard_at is not None
                and now - heard_at < LEADERLESS_SECONDS_MAX
                and error.prepare_retry(member.switch_member)
            ):
                raise
            if said != str(error):
                report(said := str(error))
        time.sleep(_SEARCH_PAUSE_SECONDS)
