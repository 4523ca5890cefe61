"""Pure functions that compose the large headline of the status web page.

The cluster's health verdict stays `OK` while there are only warnings, because scripts rely on that. But a person who
sees a green OK reads no further, so the headline also reports a recent failover, commits that semi-sync no longer
protects, and automatic failover that is not ready.
"""

from collections.abc import Iterable, Iterator, Sequence
from typing import Final, TypedDict

from kingbus.admin.health.checks.finding import LISTED_NAMES_MAX
from kingbus.admin.health.site import ChannelServersSummary
from kingbus.admin.health.verdict import OK, ClusterHealthVerdict

HEADLINE_FAILED_OVER: Final = "FAILED OVER"
HEADLINE_AT_RISK: Final = "AT RISK"
WARNING: Final = "WARNING"
HEADLINE_SENTENCES_MAX: Final = 3


class Headline(TypedDict):
    """The headline of the status web page: a large `word` in the colour of `severity`, its explaining `text`, and
    smaller `notes` below.
    """

    word: str
    severity: str
    text: str
    notes: list[str]


def build_headline(verdict: ClusterHealthVerdict, sites: Sequence[ChannelServersSummary]) -> Headline:
    """Build the status page's headline. If the cluster's health is not OK, show that. Otherwise show any recent
    failover, commits that semi-sync no longer protects, unready automatic failover, or unhealthy database server.
    """
    failovers = [_prefix_with_channel(site, text) for site in sites if (text := site["recent_failover"])]
    risks = [_prefix_with_channel(site, text) for site in sites for text in _describe_lost_failover_protection(site)]
    troubles = [_prefix_with_channel(site, text) for site in sites for text in _describe_servers_with_problems(site)]
    if verdict.status != OK or not (failovers or risks or troubles):
        return Headline(
            word=verdict.status,
            severity=verdict.status.lower(),
            text=verdict.reason,
            notes=[_join_sentences([*failovers, *risks])] if failovers or risks else [],
        )
    return Headline(
        word=HEADLINE_FAILED_OVER if failovers else HEADLINE_AT_RISK if risks else WARNING,
        severity="warning",
        text=_join_sentences([*failovers, *risks, *troubles]),
        notes=[f"The relay is {verdict.status}: {verdict.reason}."],
    )


def _describe_lost_failover_protection(site: ChannelServersSummary) -> Iterator[str]:
    # Add this sentence only for the severities `warning` and `degraded`. In worse states the headline already says that
    # commits are blocked or that the cluster has no leader.
    if site["commits"]["severity"] in {"warning", "degraded"}:
        yield "Commits are not fully protected against the loss of the source server."
    if site["successor"]["severity"] != "ok":
        yield "Automatic failover is not ready."


def _describe_servers_with_problems(site: ChannelServersSummary) -> Iterator[str]:
    troubled = [row for row in site["instances"] if row["severity"] != "ok"]
    if len(troubled) >= LISTED_NAMES_MAX:
        yield f"{len(troubled)} of {len(site['instances'])} instances have a problem."
        return
    for row in troubled:
        if row["state"] in {"up", "replicating"}:
            yield f"{row['address']} has a problem."
        elif row["state"] == "unknown":
            yield f"The state of {row['address']} is unknown."
        else:
            yield f"{row['address']} is {row['state']}."


def _prefix_with_channel(site: ChannelServersSummary, sentence: str) -> str:
    return f"Channel {site['channel']}: {sentence}" if site["channel"] else sentence


def _join_sentences(sentences: Iterable[str]) -> str:
    told = list(sentences)
    more = ["There is more below."] if len(told) > HEADLINE_SENTENCES_MAX else []
    return " ".join([*told[:HEADLINE_SENTENCES_MAX], *more])
