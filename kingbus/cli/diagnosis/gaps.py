"""Findings about requests that failed, and may hide other findings. Pure."""

from collections.abc import Iterator

from kingbus.admin.verdict import is_unknown, verdict_of
from kingbus.cli.diagnosis.finding import WARNING, Facts, Finding
from kingbus.texts import for_channel


def unknown_sources(facts: Facts) -> Iterator[Finding]:
    """Sources that the leader did not report."""
    if not verdict_of(facts["cluster"], facts["source"]).has_leader:
        return  # `members.majority` has the cause
    for channel, source in {"": facts["source"], **facts["named_sources"]}.items():
        if is_unknown(source):
            yield Finding(
                severity=WARNING,
                code="source-unknown",
                subject=f"source of channel {channel}" if channel else "source",
                problem="its state is unknown",
                cause=source["error"],
                action=for_channel(
                    "ask again: `kingbus source status`. If this persists, check the leader's log",
                    channel,
                ),
            )


def failed_requests(facts: Facts) -> Iterator[Finding]:
    """Other requests that the node did not answer."""
    for path, error in facts["failed"].items():
        yield Finding(
            severity=WARNING,
            code="request-failed",
            subject=facts["node"]["name"],
            problem=f"GET {path} failed, so other faults may be hidden",
            cause=error,
            action="check its log, and ask another member: `kingbus doctor --admin URL`",
        )
