"""Pure functions that turn recent cluster events and audit log entries into sentences for the status web page."""

import re
from collections.abc import Iterable, Mapping, Sequence
from typing import Final, TypedDict

from kingbus.admin.common.audit import REQUEST_STARTED_AUDIT_TEXT, AuditData
from kingbus.admin.common.operation import AdminOperation, AuditWords, Route
from kingbus.admin.journal.change_detector import JOURNAL_KIND_SOURCE, OBSOLETE, OVER
from kingbus.admin.journal.reader import JournalData
from kingbus.base.problems import SELF_REMOVAL_AUDIT_TEXT
from kingbus.relay.accounts.roles import ADMIN_TOKEN_CALLER, ANONYMOUS_CALLER, CALLER_WITHOUT_AUTH, READ_TOKEN_CALLER

STATUS_PAGE_EVENTS_MAX: Final = 50
FORMER_SOURCE_TIMELINE_LINES_MAX: Final = 10
"""The most journal entries about former source servers that the status page shows in its timeline of the last failover.
Without a limit, a server that keeps going up and down would flood the timeline.
"""
_PROMOTION_SUBJECT_PATTERN: Final = re.compile(r"promotion (?P<id>\d+)(?:/\S+)?(?: (?P<channel>.+))?")
_OLD_SOURCE_SUBJECT_PATTERN: Final = re.compile(r"former-source (?P<address>\S+)(?: (?P<channel>.+))?")
"""Matches the subject `former-source ADDRESS [CHANNEL]` of an event journal entry about a server that was the source
before a failover.
"""
_PREFIX_BY_STATE: Final = {OVER: "resolved: ", OBSOLETE: "no longer applies: "}

_TARGET_FIELDS: Final = ("name", "to", "address", "mysql_addr", "mysql_addrs", "uuid", "id")
_NAMELESS_CALLERS: Final = {
    ADMIN_TOKEN_CALLER.name: "somebody with the admin token",
    READ_TOKEN_CALLER.name: "somebody with the read token",
    CALLER_WITHOUT_AUTH.name: "somebody",
    ANONYMOUS_CALLER.name: "somebody",
}


def collect_audit_words(operations: Iterable[AdminOperation]) -> dict[str, AuditWords]:
    """Return the words for each action of the audit log. A join with a token is the only one without a route."""
    words = {f"{each.method} {each.path}": each.audit_words for each in operations if isinstance(each, Route)}
    return words | {"join": words["POST /members"]}


def is_refused(line: AuditData) -> bool:
    begun = {SELF_REMOVAL_AUDIT_TEXT, REQUEST_STARTED_AUDIT_TEXT}
    return not line.done and line.refusal not in begun


def describe_request(line: AuditData, words: Mapping[str, AuditWords]) -> str:
    """Return the sentence for an audited request, or "" if the request is no event."""
    body = line.body if isinstance(line.body, dict) else {}
    who = _NAMELESS_CALLERS.get(line.who, line.who)
    if line.who in _NAMELESS_CALLERS and line.address:
        who += f" at {line.address}"
    wish, deed = _choose_phrases(line, body, words.get(line.action, ""))
    about = _describe_target(body)
    if is_refused(line):
        return f"{who} tried to {wish}{about}, which was refused: {line.refusal}"
    if not deed or line.refusal == REQUEST_STARTED_AUDIT_TEXT:
        return ""
    return f"{who} {deed}{about}" if line.done else f"{who} began to {wish}{about}"


def _choose_phrases(line: AuditData, body: Mapping[str, object], words: AuditWords) -> tuple[str, str]:
    """Return a pair such as ("add a member", "added a member"). Bookkeeping has no second part."""
    if not words:
        # This is an SQL statement, or a route of a newer version.
        return f"run {line.action}", f"ran {line.action}"
    verbs, _, rest = (words(body) if callable(words) else words).format(node=line.node).partition(" ")
    infinitive, _, past = verbs.partition("/")
    return f"{infinitive} {rest}", f"{past} {rest}" if past and not body.get("promotion") else ""


def _describe_target(body: Mapping[str, object]) -> str:
    name: object = next((body[field] for field in _TARGET_FIELDS if body.get(field)), [])
    words = [str(each) for each in (name if isinstance(name, list) else [name])]
    words += [f"{field} {body[field]}" for field in ("user", "channel") if body.get(field)]
    return f" ({', '.join(words)})" if words else ""


class Event(TypedDict):
    """One line in the status page's list of recent events. `kind` is `change` or `refusal` for an audited admin
    request, and otherwise the journal entry's kind, such as `member` or `source`.
    """

    time: str
    kind: str
    text: str


def merge_recent_events(
    audit: Sequence[AuditData], journal: Sequence[JournalData], words: Mapping[str, AuditWords]
) -> list[Event]:
    """Merge the latest audit log entries and cluster events into the status page's list of recent events,
    newest first.
    """
    events = [
        Event(time=each.time, kind="refusal" if is_refused(each) else "change", text=text)
        for each in audit
        if (text := describe_request(each, words))
    ]
    events += map(_journal_line_to_event, journal)
    return sorted(events, key=lambda each: each["time"])[::-1][:STATUS_PAGE_EVENTS_MAX]


def failover_steps(journal: Sequence[JournalData]) -> list[Event]:
    """Build the status page's timeline of the last failover: the event journal entries about the latest promotion and
    the replaced source, oldest first.

    The whole journal is searched, because newer events soon push these entries out of the page's list of recent events.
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
    old_source = _find_old_source_line_indexes(lines, steps[0], channel)[-FORMER_SOURCE_TIMELINE_LINES_MAX:]
    return [_journal_line_to_event(lines[at]) for at in sorted({*steps, *receiver, *old_source})]


def _find_old_source_line_indexes(lines: Sequence[JournalData], start: int, channel: str | None) -> list[int]:
    """Return the indexes in `lines`, from `start` on, of the journal entries about servers that were this channel's
    source before a failover. Entries about transactions undone on those servers are included.
    """
    later = list(enumerate(lines))[start:]
    addresses = {
        at: found["address"]
        for at, each in later
        if (found := _OLD_SOURCE_SUBJECT_PATTERN.fullmatch(each.subject)) and found["channel"] == channel
    }
    rewinds = tuple({f"rewind {address} " for address in addresses.values()})
    return [at for at, each in later if at in addresses or each.subject.startswith(rewinds)]


def _journal_line_to_event(line: JournalData) -> Event:
    text = _PREFIX_BY_STATE.get(line.state, "") + line.text
    return Event(time=line.time, kind=line.kind, text=text)
