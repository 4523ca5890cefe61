"""Pure functions that turn recent cluster events and audit log entries into sentences for the status web page."""

import re
from collections.abc import Sequence
from typing import Final, TypedDict

from kingbus.admin.common.audit import AuditData
from kingbus.admin.http.page.sentences import describe_request, is_refused
from kingbus.admin.journal.change_detector import JOURNAL_KIND_SOURCE, OBSOLETE, OVER
from kingbus.admin.journal.reader import JournalData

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


class Event(TypedDict):
    """One line in the status page's list of recent events. `kind` is `change` or `refusal` for an audited admin
    request, and otherwise the journal entry's kind, such as `member` or `source`.
    """

    time: str
    kind: str
    text: str


def merge_recent_events(audit: Sequence[AuditData], journal: Sequence[JournalData]) -> list[Event]:
    """Merge the latest audit log entries and cluster events into the status page's list of recent events,
    newest first.
    """
    events = [
        Event(time=each.time, kind="refusal" if is_refused(each) else "change", text=text)
        for each in audit
        if (text := describe_request(each))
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
