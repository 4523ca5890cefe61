"""Pure functions that turn recent cluster events and audit log entries into sentences for the
status web page.

An audited request is described with its API route's summary, so a new route needs no change here.
"""

import re
from collections.abc import Iterable, Mapping, Sequence
from typing import Final, TypedDict

from kingbus.accounts.roles import (
    ADMIN_TOKEN_CALLER,
    ANONYMOUS_CALLER,
    CALLER_WITHOUT_AUTH,
    READ_TOKEN_CALLER,
)
from kingbus.admin.api import replies
from kingbus.admin.common.operation import AdminOperation, Route
from kingbus.admin.journal.news import JOURNAL_KIND_SOURCE
from kingbus.problems import SELF_REMOVAL_AUDIT_TEXT

STATUS_PAGE_EVENTS_MAX: Final = 50
FORMER_SOURCE_TIMELINE_LINES_MAX: Final = 10
"""The most journal entries about former source servers that the status page shows in its timeline
of the last failover. Without a limit, a server that keeps going up and down would flood the
timeline.
"""
_PROMOTION_SUBJECT_PATTERN: Final = re.compile(
    r"promotion (?P<id>\d+)(?:/\S+)?(?: (?P<channel>.+))?"
)
_OLD_SOURCE_SUBJECT_PATTERN: Final = re.compile(
    r"former-source (?P<address>\S+)(?: (?P<channel>.+))?"
)
"""Matches the subject `former-source ADDRESS [CHANNEL]` of an event journal entry about a server
that was the source before a failover.
"""
_ROUTINE_REPORT_AUDIT_ACTION: Final = "PUT /instances/sighting"
"""The audited request with which commands and automatic failover report a database server's start
time and settings. It is so frequent that the status page hides it; `kingbus audit` still shows it.
"""
_PAST_TENSE_BY_VERB: Final = {
    "add": "added",
    "bind": "bound",
    "change": "changed",
    "compare": "compared",
    "create": "created",
    "drop": "dropped",
    "forget": "forgot",
    "give": "gave",
    "issue": "issued",
    "let": "let",
    "make": "made",
    "move": "moved",
    "note": "noted",
    "purge": "purged",
    "register": "registered",
    "remove": "removed",
    "replace": "replaced",
    "revoke": "revoked",
    "store": "stored",
    "transfer": "transferred",
}
"""The past tense of the verbs that begin API route summaries, for status page sentences such as
"ana removed a member". For any other verb the page writes "ana told kingbus to ...".
"""
_REQUEST_TARGET_FIELDS: Final = ("name", "to", "address", "mysql_addr", "mysql_addrs", "uuid", "id")
"""The request body fields that identify the target of an admin request, such as a user's name. The
status page shows the first of these fields that is set.
"""
_ANONYMOUS_CALLER_LABELS: Final = {
    ADMIN_TOKEN_CALLER.name: "somebody with the admin token",
    READ_TOKEN_CALLER.name: "somebody with the read token",
    CALLER_WITHOUT_AUTH.name: "somebody",
    ANONYMOUS_CALLER.name: "somebody",
}


class Event(TypedDict):
    """One line in the status page's list of recent events. `kind` is `change` or `refusal` for an
    audited admin request, and otherwise the journal entry's kind, such as `member` or `source`.
    """

    time: str
    kind: str
    text: str


def route_summaries_by_action(operations: Iterable[AdminOperation]) -> dict[str, str]:
    """Map each route's audit log action, such as `PUT /path`, to the route's summary."""
    routes = (each for each in operations if isinstance(each, Route) and each.summary)
    return {f"{each.method} {each.path}": each.summary for each in routes}


def merge_recent_events(
    audit: Sequence[replies.AuditData],
    journal: Sequence[replies.JournalData],
    summaries: Mapping[str, str],
) -> list[Event]:
    """Merge the latest audit log entries and cluster events into the status page's list of recent
    events, newest first.
    """
    events = [
        Event(
            time=each.time,
            kind="change" if each.done or each.refusal == SELF_REMOVAL_AUDIT_TEXT else "refusal",
            text=_audit_line_to_sentence(each, summaries),
        )
        for each in audit
        if not (each.done and each.action == _ROUTINE_REPORT_AUDIT_ACTION)
    ]
    events += map(_journal_line_to_event, journal)
    return sorted(events, key=lambda each: each["time"])[::-1][:STATUS_PAGE_EVENTS_MAX]


def failover_steps(journal: Sequence[replies.JournalData]) -> list[Event]:
    """Build the status page's timeline of the last failover: the event journal entries about the
    latest promotion and the replaced source, oldest first.

    The whole journal is searched, because newer events soon push these entries out of the page's
    list of recent events.
    """
    lines = [each for each in journal if each.kind == JOURNAL_KIND_SOURCE]
    promotions = {
        at: found.group("id", "channel")
        for at, each in enumerate(lines)
        if (found := _PROMOTION_SUBJECT_PATTERN.fullmatch(each.subject))
    }
    if not promotions:
        return []
    last = promotions[max(promotions)]
    steps, channel = [at for at, each in promotions.items() if each == last], last[1]
    receiver = [at for at in range(steps[0], steps[-1]) if lines[at].subject == (channel or "")]
    old_source = _find_old_source_line_indexes(lines, steps[0], channel)[
        -FORMER_SOURCE_TIMELINE_LINES_MAX:
    ]
    return [_journal_line_to_event(lines[at]) for at in sorted({*steps, *receiver, *old_source})]


def _find_old_source_line_indexes(
    lines: Sequence[replies.JournalData], start: int, channel: str | None
) -> list[int]:
    """Return the indexes in `lines`, from `start` on, of the journal entries about servers that
    were this channel's source before a failover. Entries about transactions undone on those servers
    are included.
    """
    later = list(enumerate(lines))[start:]
    addresses = {
        at: found["address"]
        for at, each in later
        if (found := _OLD_SOURCE_SUBJECT_PATTERN.fullmatch(each.subject))
        and found["channel"] == channel
    }
    rewinds = tuple({f"rewind {address} " for address in addresses.values()})
    return [at for at, each in later if at in addresses or each.subject.startswith(rewinds)]


def _journal_line_to_event(line: replies.JournalData) -> Event:
    text = f"resolved: {line.text}" if line.state == "over" else line.text
    return Event(time=line.time, kind=line.kind, text=text)


def _audit_line_to_sentence(line: replies.AuditData, summaries: Mapping[str, str]) -> str:
    who = _ANONYMOUS_CALLER_LABELS.get(line.who, line.who)
    if line.who in _ANONYMOUS_CALLER_LABELS and line.address:
        who += f" at {line.address}"
    wish, deed = _action_verb_phrases(line, summaries.get(line.action))
    about = _describe_request_target(line.body)
    if line.done:
        return f"{who} {deed}{about}"
    if line.refusal == SELF_REMOVAL_AUDIT_TEXT:
        return f"{who} began to {wish}{about}"
    return f"{who} tried to {wish}{about}, which was refused: {line.refusal}"


def _action_verb_phrases(line: replies.AuditData, summary: str | None) -> tuple[str, str]:
    """Describe an audited request as two verb phrases, such as ("add a member", "added a member"),
    for sentences on the status page.
    """
    if line.action == "join":
        return "add a member", "added a member"
    # Show the audited action verbatim if no API route describes it. It is then an SQL statement, or
    # a route of a newer kingbus version.
    if summary is None:
        return f"run {line.action}", f"ran {line.action}"
    verb, _, rest = summary.replace("this node", line.node).partition(" ")
    wish = f"{verb.lower()} {rest}".rstrip()
    past = _PAST_TENSE_BY_VERB.get(verb.lower())
    return wish, f"{past} {rest}" if past else f"told kingbus to {wish}"


def _describe_request_target(body: object) -> str:
    if not isinstance(body, dict):
        return ""
    name: object = next((body[field] for field in _REQUEST_TARGET_FIELDS if body.get(field)), [])
    words = [str(each) for each in (name if isinstance(name, list) else [name])]
    words += [f"{field} {body[field]}" for field in ("user", "channel") if body.get(field)]
    return f" ({', '.join(words)})" if words else ""
