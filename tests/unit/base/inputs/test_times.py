"""Times in the spellings that people type and copy, and what is refused because it is no moment."""

import re
import time
from datetime import UTC, datetime
from zoneinfo import ZoneInfo

import pytest

from kingbus.base.inputs.times import LocalTimeZone, TimeParseError, parse_time

BERLIN = ZoneInfo("Europe/Berlin")
NOW = datetime(2026, 12, 23, 14, 0, tzinfo=UTC)


def moment(text: str, zone=BERLIN) -> str:
    return parse_time(text, zone=zone, now=NOW).astimezone(UTC).isoformat().removesuffix("+00:00")


@pytest.mark.parametrize(
    "text",
    [
        "2026-12-23 14:29:59",
        "2026-12-23T13:29:59Z",
        "2026-12-23T13:29:59.000000Z",
        "2026-12-23 14:29:59 +0100",
        "2026-12-23T08:29:59-05:00",
        "2026-12-23 14:29:59 Europe/Berlin",
        "2026-12-23 08:29:59 America/New_York",
        "2026-12-23 14:29:59 CET",
        "2026-12-23 13:29:59 UTC",
        "2026-12-23 15:29:59 GMT+2",
        "  2026/12/23   14:29:59 ",
        "23.12.2026 14:29:59",
        "12/23/2026 2:29:59 pm",
        "23-Dec-2026 14:29:59",
        "December 23, 2026 14:29:59",
        "Wed, 23 Dec 2026 13:29:59 +0000",
        "Wed Dec 23 13:29:59 UTC 2026",
        "Wed Dec 23 01:29:59 PM UTC 2026",
        "#261223 14:29:59",
        "Dec 23 14:29:59",
        "14:29:59",
        "today 14:29:59",
        "20261223142959",
        "20261223T132959Z",
        "1798032599",
        "@1798032599",
    ],
)
def test_different_spellings_of_a_time_parse_to_the_same_instant(text: str) -> None:
    assert moment(text) == "2026-12-23T13:29:59"


@pytest.mark.parametrize(
    ("text", "found"),
    [
        ("now", "2026-12-23T14:00:00"),
        ("10 minutes ago", "2026-12-23T13:50:00"),
        ("2h ago", "2026-12-23T12:00:00"),
        ("-2h", "2026-12-23T12:00:00"),
        ("yesterday 14:30", "2026-12-22T13:30:00"),
        ("2026-12-23", "2026-12-22T23:00:00"),
        ("Dec 24 14:29", "2025-12-24T13:29:00"),
        ("#261223  9:05:01", "2026-12-23T08:05:01"),
        ("2026-12-23 14:29:59.123456789", "2026-12-23T13:29:59.123456"),
        ("1798032599.25", "2026-12-23T13:29:59.250000"),
        ("2026-10-25 02:30 CEST", "2026-10-25T00:30:00"),
        ("2026-10-25 02:30 CET", "2026-10-25T01:30:00"),
        ("2026-10-25 02:30+01:00", "2026-10-25T01:30:00"),
    ],
)
def test_alternative_time_formats_are_parsed_to_the_expected_timestamp(text: str, found: str) -> None:
    assert moment(text) == found


@pytest.mark.parametrize(
    ("text", "why"),
    [
        ("", "not a time"),
        ("soon", "not a time"),
        ("25:00", "time of day that does not exist"),
        ("13:00 pm", "time of day that does not exist"),
        ("2026-02-30 12:00", "date that does not exist"),
        ("0001-01-01 00:00+14:00", "date that does not exist"),
        ("9999-12-31 23:59-14:00", "date that does not exist"),
        ("Dec 2026", "no complete date"),
        ("2026-12-23 2026-12-24", "not a time"),
        ("12/11/2026 14:00", "12 November or 11 December"),
        ("2026-10-25 02:30", "came twice"),
        ("2026-03-29 02:30", "left out"),
        ("2026-12-23 14:29 CEST5", "unknown time zone"),
        ("2026-12-23 14:29 ../../etc/passwd", "unknown time zone"),
        ("2026-12-23 14:29+29:00", "invalid time zone"),
        ("999999999 weeks ago", "too long ago"),
        ("1" * 5000, "5000 characters"),
    ],
)
def test_invalid_times_are_refused(text: str, why: str) -> None:
    with pytest.raises(TimeParseError, match=why) as caught:
        moment(text)
    assert caught.value.hint


def test_an_ambiguous_daylight_saving_time_is_refused_and_both_times_are_named() -> None:
    with pytest.raises(TimeParseError) as caught:
        moment("2026-10-25 02:30")
    told = re.findall(r"2026-\S+", caught.value.hint)
    assert list(map(moment, told)) == ["2026-10-25T00:30:00", "2026-10-25T01:30:00"]


def test_local_time_is_parsed_using_the_tz_environment_variable(monkeypatch: pytest.MonkeyPatch) -> None:
    """Any TZ that the system knows, also one that is no name, and with its clock changes."""
    for name in ("Europe/Berlin", "CET-1CEST,M3.5.0,M10.5.0/3"):
        monkeypatch.setenv("TZ", name)
        time.tzset()
        assert moment("2026-07-01 12:00", LocalTimeZone()) == "2026-07-01T10:00:00"
        assert moment("2026-10-25 02:30 CET", LocalTimeZone()) == "2026-10-25T01:30:00"
        with pytest.raises(TimeParseError, match="came twice"):
            moment("2026-10-25 02:30", LocalTimeZone())
    monkeypatch.undo()
    time.tzset()
