"""The admin API client that the CLI uses after `kingbus login`. It picks a cluster member that answers, and keeps the
stored member URLs up to date.

Each node is first asked, without credentials, which cluster it belongs to. A hanging node therefore costs only a short
wait, and never receives a modifying request whose outcome would be unknown. A node of another cluster receives neither
the request nor the credentials.
"""

from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future, as_completed, wait
from dataclasses import replace
from typing import Any

from kingbus.admin.api.client import AdminApiError, AdminClient, CertificateError, NodeWaitingError, NoReplyError
from kingbus.admin.api.client_base import REPLY_SECONDS_MAX
from kingbus.admin.api.codes import CATCHING_UP
from kingbus.base.api_types import ClusterMemberData
from kingbus.base.background import run_in_daemon_thread
from kingbus.base.problems import CLOCK_CUTS_OFF_SECONDS
from kingbus.base.texts import quote_shell_word
from kingbus.cli.common import logins
from kingbus.cli.common.logins import ClusterIdentity, fetch_cluster_identity
from kingbus.cli.common.output import print_stderr

GREET_SECONDS_MAX = 3.0
_HEAD_START_SECONDS = 1.0
"""How long the present member may be silent, before all members are asked side by side."""
_MEMBER_LIST_PATH = "/cluster"
_NO_MEMBER_ANSWERS_HINT = "start them, or name a member that is up with --admin URL or `kingbus login URL`"


def fetch_unready_code(api: AdminClient, *, seconds: float) -> str | None:
    """Return the code, perhaps "", with which a node refuses `/ready`, or None if it is ready.

    Raises AdminApiError if the node does not answer.
    """
    try:
        api.ask_without_token("/ready", seconds=seconds)
    except AdminApiError as error:
        if not error.status:
            raise
        return error.code
    return None


class MemberFailoverAdminClient(AdminClient):
    """An admin API client that sends requests to the cluster member at `url`, and falls back to the URLs in `others`
    while that member is down, catching up, or cut off by a wrong clock.

    Before credentials are sent, a node must prove that it belongs to the cluster of the stored login. For a `url` that
    the user chose, it is enough that the node is not known to belong to another cluster. That exception does not apply
    if the URL came from a member list (`is_announced`). `is_proved_by_tls` means that only the cluster's own CA is
    trusted, so that TLS proves membership.
    """

    def __init__(
        self,
        url: str,
        *,
        login: logins.StoredClusterLogin,
        others: Sequence[str] = (),
        learns: bool = False,
        is_announced: bool = False,
        is_proved_by_tls: bool = False,
        **options: Any,
    ) -> None:
        super().__init__(url, **options)
        self._login = login
        self._learns = learns
        self._is_announced = is_announced
        self._is_proved_by_tls = is_proved_by_tls
        self._identity: ClusterIdentity | None = None
        """The cluster identity (random id and CA fingerprint) that the current node reported. None if the stored login
        must not be updated from that node, for example because the node is catching up.
        """
        self._first = self.url
        self._urls = [self.url, *others]
        self._is_greeted = False

    def ask(self, method: str, path: str, body: object = None, *, seconds: float = REPLY_SECONDS_MAX) -> Any:
        ask = super().ask
        reply = self._send_to_any_member(
            lambda: ask(method, path, body, seconds=seconds), seconds, is_repeatable=method == "GET"
        )
        if (method, path) == ("GET", _MEMBER_LIST_PATH):
            self._update_stored_login(reply)
        return reply

    def fetch(self, path: str, *, seconds: float = REPLY_SECONDS_MAX) -> bytes:
        fetch = super().fetch
        return self._send_to_any_member(lambda: fetch(path, seconds=seconds), seconds, is_repeatable=True)

    def ask_lines(self, path: str, take: Callable[[Any], object], *, seconds: float = REPLY_SECONDS_MAX) -> Any:
        ask_lines = super().ask_lines
        # Do not retry this streaming request on another member once it was sent, because part of the reply may already
        # have been printed.
        return self._send_to_any_member(lambda: ask_lines(path, take, seconds=seconds), seconds, is_repeatable=False)

    def _send_to_any_member[Reply](self, request: Callable[[], Reply], seconds: float, *, is_repeatable: bool) -> Reply:
        """Send a request to a member that answers. Retry on another member only if the request was not delivered or is
        safe to repeat. `seconds` is the request's timeout, which also limits the greeting.
        """
        if len(self._urls) == 1:
            if not self._is_greeted:
                seconds = min(REPLY_SECONDS_MAX, max(GREET_SECONDS_MAX, seconds))
                self._verify_node_belongs_to_cluster(fetch_cluster_identity(self, seconds=seconds), seconds)
                self._is_greeted = True
            return request()
        tries_left = len(self._urls)
        while True:
            if not self._is_greeted:
                self._switch_to_answering_member()
            try:
                return request()
            except (NoReplyError, CertificateError, NodeWaitingError) as error:
                self._is_greeted = False
                tries_left -= 1
                may_repeat = (
                    # The TLS handshake failed, so the request was never sent and is safe to repeat. This happens if an
                    # untrusted server has replaced the node since the node was verified. A waiting node does nothing.
                    isinstance(error, CertificateError | NodeWaitingError)
                    or not error.was_sent
                    # Do not retry on another cluster member after a timeout, because the request would be just as slow
                    # there.
                    or (is_repeatable and not error.is_slow)
                )
                if not (may_repeat and tries_left):
                    raise

    def _switch_to_answering_member(self) -> None:
        """Point this client at the first cluster member that answers, trying the current member first.

        A member whose view of the cluster is stale is used only if no other member answers.
        """
        before, behind, untrusted = self.url, [], None
        failures = {url: f"{url} does not answer" for url in (before, *self._urls)}
        for url, greeting in self._greet_members():
            self.move_to(url)
            try:
                if not (staleness := self._verify_node_belongs_to_cluster(greeting.result(), GREET_SECONDS_MAX)):
                    break
                behind.append(url)
                failures[url] = f"{url} {staleness}"
            except AdminApiError as error:
                if url == self._first and isinstance(error, CertificateError):
                    # Remember this TLS verification error, but try the other members. A freshly replaced member does
                    # not have a certificate from the cluster's CA yet, and one with a wrong clock has wrong dates.
                    untrusted = error
                elif url == self._first and not error.status and not isinstance(error, NoReplyError):
                    # Do not try other members: the error comes from the command's options or the stored login, so every
                    # member would fail in the same way.
                    raise
                failures[url] = str(error)
        else:
            self._identity = None
            self.move_to(behind[0] if behind else before)
            if not behind:
                raise untrusted or NoReplyError(
                    f"no member answers: {'; '.join(failures.values())}", hint=_NO_MEMBER_ANSWERS_HINT, was_sent=False
                )
        if self.url != before:
            print_stderr(f"kingbus: {failures[before]}; going on with {self.url}")
        self._is_greeted = True

    def _greet_members(self) -> Iterator[tuple[str, Future[ClusterIdentity]]]:
        """Yield the members' answers about their cluster: the present member's, then the others' as they come."""

        def greet(url: str) -> ClusterIdentity:
            with AdminClient(url, tls=self._tls, hint=self._hint) as api:
                return fetch_cluster_identity(api, seconds=GREET_SECONDS_MAX)

        def start(url: str) -> Future[ClusterIdentity]:
            return run_in_daemon_thread(lambda: greet(url))

        present = self.url
        pending = {start(present): present}
        for greeting in wait(pending, _HEAD_START_SECONDS).done:
            yield pending.pop(greeting), greeting
        pending |= {start(url): url for url in self._urls if url != present}
        for greeting in as_completed(pending):
            yield pending[greeting], greeting

    def _verify_node_belongs_to_cluster(self, found: ClusterIdentity, seconds: float) -> str:
        """Check that the current node belongs to the cluster that the user logged in to, and refresh the stored member
        URLs from that node. Return why its view of the cluster is stale, or "".

        `found` is what the node says of itself. Raises AdminApiError if it does not answer or may belong to another
        cluster.
        """
        is_member = self._login.identity.is_same_cluster(found)
        if is_member is None and self._is_proved_by_tls:
            is_member = True
        if is_member is False:
            raise AdminApiError(
                f"{self.url} belongs to another cluster",
                hint=f"if you mean that cluster: kingbus login {quote_shell_word(self.url)}",
            )
        if not is_member and (self._is_announced or self.url != self._first):
            raise AdminApiError(f"{self.url} does not prove its identity, and may belong to another cluster")
        if len(self._login.urls) > 1 and (staleness := self._explain_stale_view(seconds)):
            # Do not update the stored login from such a node, because its member list may be stale.
            self._identity = None
            return staleness
        self._identity = found if is_member or self.url == self._login.urls[0] else None
        if not self._learns or self._identity is None:
            return ""
        try:
            self._update_stored_login(super().ask("GET", _MEMBER_LIST_PATH, seconds=seconds))
        except AdminApiError as error:
            # Refreshing the stored member URLs is optional. Ignore an HTTP error if the node merely refuses this
            # account, or if there is no other member to try; the command's own request will then report the problem.
            if not error.status or (len(self._urls) > 1 and error.status not in {401, 403, 429}):
                raise
        return ""

    def _explain_stale_view(self, seconds: float) -> str:
        code = fetch_unready_code(self, seconds=seconds)
        if code is not None and abs(self.clock_difference) >= CLOCK_CUTS_OFF_SECONDS:
            return "is not ready, and its clock differs from this machine's by a day or more"
        return "is catching up" if code == CATCHING_UP else ""

    def _update_stored_login(self, members: Sequence[ClusterMemberData]) -> None:
        if not self._learns or self._identity is None:
            return
        known = self._login.identity
        identity = ClusterIdentity(
            drawn=self._identity.drawn or known.drawn, fingerprint=self._identity.fingerprint or known.fingerprint
        )
        fresh = replace(self._login.copy_with_member_urls(members), identity=identity)
        if not any(each.get("isLeader") for each in members):
            # The node may have restarted on an empty directory since it was verified, so forget no member.
            fresh = replace(fresh, urls=tuple(dict.fromkeys((*self._login.urls, *fresh.urls))))
            fresh = replace(fresh, begins_with_member=self._login.begins_with_member)
        if fresh.urls[0] != self._login.urls[0]:
            print_stderr(f"kingbus: no member has {self._login.urls[0]} any more; the login now uses {fresh.urls[0]}")
        if fresh != self._login:
            logins.update_stored_login(self._login, fresh)
            self._login = fresh
