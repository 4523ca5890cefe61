"""Posts the entries of the cluster's event journal (`kingbus events`) to the configured webhook URL while this node is
the leader.

An entry is resent until the webhook accepts it or it expires from the journal. Delivery progress is not replicated, so
a new leader starts with the entries of the last minute. These may arrive twice, with the same ids, and older
undelivered entries are never sent.
"""

import re
import ssl
import time
from collections.abc import Callable, Iterator
from dataclasses import KW_ONLY, dataclass
from typing import TYPE_CHECKING, Final

import trio

from kingbus.admin.journal.reader import JournalData, select_journal_entries
from kingbus.base.backoff import ExponentialBackoff
from kingbus.base.inputs.addresses import INVALID_HOST_MESSAGE
from kingbus.base.inputs.reasons import describe_connection_failure
from kingbus.base.log import get_logger
from kingbus.base.problems import Problem, ProblemCode
from kingbus.base.security.certificate_files import set_chain_verification_flags
from kingbus.cluster.node.leadership import LeadershipTracker
from kingbus.relay.state.relay_state import RelayState

if TYPE_CHECKING:
    import httpx

    from kingbus.base.security.secrets import Secret

JOURNAL_POLL_SECONDS: Final = 1.0
RESEND_AFTER_ELECTION_SECONDS: Final = 60.0
WEBHOOK_REPLY_SECONDS_MAX: Final = 10.0
WEBHOOK_RETRY_DELAY_SECONDS_MAX: Final = 60.0
EVENTS_PER_POST: Final = 100

_log = get_logger("journal")


@dataclass(eq=False, repr=False)
class ClusterEventWebhook:
    """Posts the cluster's events (`kingbus events`) as JSON to the webhook `url`. `token`, if given, is sent as a
    bearer token.
    """

    url: str
    _: KW_ONLY
    token: Secret | None
    cluster_id: str
    leadership: LeadershipTracker
    state: Callable[[], RelayState]
    clock: Callable[[], float] = time.time

    def __post_init__(self) -> None:
        # Messages show only the URL's origin, because services like Slack have a secret in the path.
        self._origin = re.sub(r"(//[^/?#]*).*", r"\1", self.url)
        self._problem = ""

    def problems(self) -> Iterator[Problem]:
        """Yield a problem if the last delivery to the webhook has failed."""
        if self._problem:
            yield Problem(
                code=ProblemCode.MEMBER_WARNS,
                text=f"events.webhook: {self._origin} does not accept events: {self._problem}",
                action="check the program that receives the webhook, and the token in events.token-file",
                advice="check the program at that URL, and events.token-file. The leader tries "
                "again at least once a minute; meanwhile `kingbus events` shows the events",
            )

    async def run(self) -> None:
        """While this node is the Raft leader, check every second for new cluster events and post them to the webhook.
        Runs until cancelled.
        """
        # Import httpx only here, because the import takes 100 ms and most nodes have no webhook.
        import httpx

        token = f"Bearer {self.token.reveal()}".strip().encode() if self.token else b""
        headers = {b"authorization": token} if token else {}
        context = await trio.to_thread.run_sync(_create_webhook_tls_context)
        async with httpx.AsyncClient(timeout=WEBHOOK_REPLY_SECONDS_MAX, headers=headers, verify=context) as client:
            while True:
                term = await self.leadership.wait_ready()
                await self._post_events_while_leader(client, term)
                # Clear the webhook's error once this node is no longer the Raft leader, because it stops posting and
                # would otherwise report that error forever.
                self._problem = ""

    async def _post_events_while_leader(self, client: httpx.AsyncClient, term: int) -> None:
        sent = int((self.clock() - RESEND_AFTER_ELECTION_SECONDS) * 1e6)
        backoff = ExponentialBackoff(2 * JOURNAL_POLL_SECONDS, WEBHOOK_RETRY_DELAY_SECONDS_MAX)
        while self.leadership.term == term:
            held = self.state().journal
            waiting = [line for line in held if line.time > sent][:EVENTS_PER_POST]
            if waiting and await self._post_events(
                client, select_journal_entries(waiting, after=sent, limit=EVENTS_PER_POST)
            ):
                sent = waiting[-1].time
                backoff.reset()
                continue
            if not waiting:
                backoff.reset()
            with trio.move_on_after(backoff.next_delay() if waiting else JOURNAL_POLL_SECONDS):
                await self.leadership.wait_lost(term)

    async def _post_events(self, client: httpx.AsyncClient, events: list[JournalData]) -> bool:
        import httpx

        body = {"cluster_id": self.cluster_id, "events": [each.model_dump() for each in events]}
        try:
            async with client.stream("POST", self.url, json=body) as answer:
                problem = "" if answer.is_success else f"status {answer.status_code}"
        # Hide the text of httpx's LocalProtocolError, because it quotes the invalid Authorization header and thus the
        # webhook's token.
        except httpx.LocalProtocolError:
            problem = "the token has unprintable characters"
        except UnicodeError:
            problem = INVALID_HOST_MESSAGE
        except (httpx.HTTPError, httpx.InvalidURL) as error:
            problem = describe_connection_failure(error)
        if problem and problem != self._problem:
            _log.warning("events are not delivered", url=self._origin, reason=problem)
        elif self._problem and not problem:
            _log.info("events are delivered again", url=self._origin)
        self._problem = problem
        return not problem


def _create_webhook_tls_context() -> ssl.SSLContext:
    """Create a TLS context that trusts the system's certificate authorities. This call blocks.

    The authorities that httpx ships would not include a company's own.
    """
    context = ssl.create_default_context()
    # Require TLS 1.2 explicitly, because Debian's Python sets no minimum version.
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    set_chain_verification_flags(context)
    return context
