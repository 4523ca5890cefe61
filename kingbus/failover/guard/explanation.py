"""During an automatic failover, sends the reasons for the choice of the new primary to the cluster's leader, which
records them in its event journal. A background thread does this, so that the promotion is not delayed.
"""

import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Final

from kingbus.admin.api.client import AdminApiError
from kingbus.base.api_types import ExplainChoice
from kingbus.failover.shared.member import ClusterConnection

REASONS_RESEND_SECONDS: Final = 1.0
CHOICE_REPORT_TIMEOUT_SECONDS: Final = 30.0
"""The timeout of the admin API request that reports why a replica was chosen in a failover. It is long because a
timeout could make the API client, which the running promotion also uses, switch to another node.
"""


@contextmanager
def keep_reporting_candidate_choice(member: ClusterConnection, channel: str, body: ExplainChoice) -> Iterator[None]:
    """During an automatic failover, tell the cluster's leader why this replica was chosen for promotion. A background
    thread sends the reasons every second while the block runs, and once afterwards.

    The repetition informs a new leader, in case the previous leader died before it recorded the reasons in the
    cluster's journal of events.
    """
    ended = threading.Event()

    def send() -> None:
        with suppress(AdminApiError):
            member.api.post_binlog_syncer_guard_reasons(body, channel=channel, seconds=CHOICE_REPORT_TIMEOUT_SECONDS)

    def repeat() -> None:
        send()
        while not ended.wait(REASONS_RESEND_SECONDS):
            send()
        send()

    threading.Thread(target=repeat, daemon=True).start()
    try:
        yield
    finally:
        ended.set()
