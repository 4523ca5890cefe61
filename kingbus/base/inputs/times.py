"""Parses the times that users give to binlog searches and point-in-time recoveries.

Accepts ISO 8601, the formats of `date`, `mysqlbinlog`, syslog and mail headers, Unix times, and relative times such as
`5 minutes ago`. Refuses ambiguous times.
"""

import re
from datetime import UTC, date, datetime, timedelta, timezone, tzinfo
from typing import Final
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

from kingbus.base.errors import KingbusError

_MONTH_NAMES: Final = (
    *("january", "february", "march", "april", "may", "june", "july", "august"),
    *("september", "october", "november", "december"),
)
_WEEKDAY_NAMES: Final = (
    "monday", "tuesday", "wednesday", "thursday", "friday", "saturday", "sunday",
)  # fmt: skip
_TIME_OF_DAY_PATTERN: Final = re.compile(
    r"(?<![\d:])(\d{1,2}):(\d\d)(?::(\d\d)(?:[.,](\d{1,9}))?)?(?![\d:])(?:\s*([ap])\.?m\b\.?)?"
    r"\s*((?:UTC|GMT)?[+-]\d\d?(?::?\d\d)?(?!\d))?",
    re.IGNORECASE,
)
_UTC_OFFSET_PATTERN: Final = re.compile(r"(?:UTC|GMT)?([+-])(\d\d?):?(\d\d)?", re.IGNORECASE)
_UNIX_TIME_PATTERN: Final = re.compile(r"@?(\d{10})(?:\.(\d{1,9}))?")
_COMPACT_DATETIME_PATTERN: Final = re.compile(r"(\d{4})(\d\d)(\d\d)[T ]?(\d\d)(\d\d)(\d\d)(?=\D|$)")
_TIME_AGO_PATTERN: Final = re.compile(r"(\d{1,9})\s*(s|m|h|d|w)(?:|ecs?|econds?|ins?|inutes?|ours?|ays?|eeks?) ago")
_NEGATIVE_DURATION_PATTERN: Final = re.compile(r"-(\d{1,9})(s|m|h|d|w)")
_SECONDS_BY_TIME_UNIT: Final = {"s": 1, "m": 60, "h": 3600, "d": 86400, "w": 604800}
_YEAR_FIRST_DATE_PATTERN: Final = re.compile(r"(\d{4})([-/.])(\d\d?)\2(\d\d?)")
_YEAR_LAST_DATE_PATTERN: Final = re.compile(r"(\d\d?)([-/.])(\d\d?)\2(\d{4})")
# This matches a date as mysqlbinlog prints it, such as `#261223`.
_MYSQLBINLOG_DATE_PATTERN: Final = re.compile(r"#?(\d\d)(\d\d)(\d\d)")
_WORD_SEPARATOR_PATTERN: Final = re.compile(r"[\s,]+|(?<=\d)-(?=[a-z])|(?<=[a-z])-(?=\d{4})", re.IGNORECASE)
_DAY_OF_MONTH_PATTERN: Final = re.compile(r"(\d\d?)(?:st|nd|rd|th)?")
_TIME_TEXT_CHARS_MAX: Final = 100


class TimeParseError(KingbusError):
    """A time that the user typed cannot be parsed, or is ambiguous."""

    hint = "Write it like 2026-12-23 14:29:59+01:00."


def parse_time(text: str, *, zone: tzinfo, now: datetime | None = None) -> datetime:
    """Parse a time in one of the accepted formats, using `zone` if the text names no time zone.

    A time without a date is today's, and a date without a time is its midnight. Relative times refer to `now`. Raises
    TimeParseError.
    """
    if len(text) > _TIME_TEXT_CHARS_MAX:
        raise TimeParseError(f"a text of {len(text)} characters is not a time")
    now = (now or datetime.now(UTC)).astimezone(zone)
    return _TimeParser(" ".join(text.split()), zone, now).parse_datetime()


class _TimeParser:
    """Parses one user-supplied date and time. `zone` applies if the text names no time zone, and `now` must already be
    converted to `zone`.
    """

    def __init__(self, text: str, zone: tzinfo, now: datetime) -> None:
        self._text = text
        self._zone = zone
        self._now = now
        self._year = self._month = self._day = 0
        self._zone_words: list[str] = []

    def _build_time_error(self, why: str, hint: str = "") -> TimeParseError:
        return TimeParseError(f"{self._text!r} {why}", hint=hint)

    def parse_datetime(self) -> datetime:
        lower = self._text.lower()
        if lower == "now":
            return self._now
        if (ago := _TIME_AGO_PATTERN.fullmatch(lower) or _NEGATIVE_DURATION_PATTERN.fullmatch(lower)) is not None:
            return self._subtract_seconds_from_now(int(ago[1]) * _SECONDS_BY_TIME_UNIT[ago[2]])
        if (unix := _UNIX_TIME_PATTERN.fullmatch(self._text)) is not None:
            found = datetime.fromtimestamp(int(unix[1]), UTC)
            return found.replace(microsecond=_fraction_to_microseconds(unix[2])).astimezone(self._zone)
        text = _COMPACT_DATETIME_PATTERN.sub(r"\1-\2-\3 \4:\5:\6", self._text, count=1)
        text = re.sub(r"(?<=\d)T(?=\d)", " ", text, count=1, flags=re.IGNORECASE)
        clock = _TIME_OF_DAY_PATTERN.search(text)
        rest = text if clock is None else f"{text[: clock.start()]} {text[clock.end() :]}"
        for word in filter(None, _WORD_SEPARATOR_PATTERN.split(rest)):
            self._parse_date_or_zone_word(word)
        if clock is not None and clock[6]:
            self._zone_words.insert(0, clock[6])
        try:
            found = self._combine_date_time_and_zone(
                self._build_date(has_clock=clock is not None), _parse_time_of_day(clock)
            )
            found.astimezone(UTC)
        # Refuse an impossible date, and a time whose conversion to UTC would fall outside the years 1 to 9999.
        except ValueError, OverflowError:
            raise self._build_time_error("has a date that does not exist or is outside the supported years") from None
        return found

    def _subtract_seconds_from_now(self, seconds: int) -> datetime:
        try:
            return (self._now.astimezone(UTC) - timedelta(seconds=seconds)).astimezone(self._zone)
        except OverflowError:
            raise self._build_time_error("is too long ago to be represented as a date") from None

    def _parse_date_or_zone_word(self, word: str) -> None:
        """Parse one word of a user-supplied time, such as `Dec`, `2026-12-23` or `UTC`, and store it as a part of the
        date or as the time zone. Weekday names are ignored.
        """
        lower = word.lower().removesuffix(".")
        if len(lower) >= 3 and any(name.startswith(lower) for name in _WEEKDAY_NAMES):
            return
        months = [name.startswith(lower) for name in _MONTH_NAMES]
        if len(lower) >= 3 and any(months):
            self._set_date_parts(month=months.index(True) + 1)
        elif lower in {"today", "yesterday"}:
            named_day = self._now.date() - timedelta(days=lower == "yesterday")
            self._set_date_parts(year=named_day.year, month=named_day.month, day=named_day.day)
        elif (found := _YEAR_FIRST_DATE_PATTERN.fullmatch(word)) is not None:
            self._set_date_parts(year=int(found[1]), month=int(found[3]), day=int(found[4]))
        elif (found := _YEAR_LAST_DATE_PATTERN.fullmatch(word)) is not None:
            day, month = self._order_day_and_month(int(found[1]), int(found[3]), dots=found[2] == ".")
            self._set_date_parts(year=int(found[4]), month=month, day=day)
        elif (found := _MYSQLBINLOG_DATE_PATTERN.fullmatch(word)) is not None:
            self._set_date_parts(year=2000 + int(found[1]), month=int(found[2]), day=int(found[3]))
        elif re.fullmatch(r"\d{4}", word):
            self._set_date_parts(year=int(word))
        elif (found := _DAY_OF_MONTH_PATTERN.fullmatch(lower)) is not None:
            self._set_date_parts(day=int(found[1]))
        else:
            self._zone_words.append(word)

    def _set_date_parts(self, *, year: int = 0, month: int = 0, day: int = 0) -> None:
        if (year and self._year) or (month and self._month) or (day and self._day):
            raise self._build_time_error("is not a time")
        self._year, self._month, self._day = (
            year or self._year, month or self._month, day or self._day,
        )  # fmt: skip

    def _order_day_and_month(self, one: int, two: int, *, dots: bool) -> tuple[int, int]:
        """Decide which of the first two numbers in a date such as `23/12/2026` is the day, and return (day, month).

        In a date written with dots, the day comes first. Raises TimeParseError for an ambiguous date such as
        `03/04/2026`.
        """
        if dots or one == two or one > 12:
            return one, two
        if two > 12:
            return two, one
        names = [f"{day} {_MONTH_NAMES[month - 1].title()}" for day, month in ((one, two), (two, one))]
        raise self._build_time_error(f"may be {names[0]} or {names[1]}", "Write the year first: 2026-12-23.")

    def _build_date(self, *, has_clock: bool) -> date:
        if not (self._year or self._month or self._day):
            if not has_clock:
                raise self._build_time_error("is not a time")
            return self._now.date()
        if not (self._month and self._day):
            raise self._build_time_error("has no complete date: both a month and a day are needed")
        try:
            if self._year:
                return date(self._year, self._month, self._day)
            # If the date has no year, as in a syslog timestamp, use the current year, or the previous year if the date
            # would be in the future.
            day = date(self._now.year, self._month, self._day)
            return day if day <= self._now.date() else day.replace(year=day.year - 1)
        except ValueError:
            raise self._build_time_error("has a date that does not exist in the calendar") from None

    def _combine_date_time_and_zone(self, day: date, clock: tuple[int, int, int, int] | None) -> datetime:
        if clock is None:
            raise self._build_time_error(
                "has a time of day that does not exist: the hour, minute or second is out of range"
            )
        local = datetime(day.year, day.month, day.day, *clock)  # noqa: DTZ001 - found below
        zone = " ".join(self._zone_words)
        if not zone:
            return self._attach_zone_if_unambiguous(local, self._zone)
        if zone.upper() in {"Z", "UTC", "GMT"}:
            return local.replace(tzinfo=UTC)
        if (offset := _UTC_OFFSET_PATTERN.fullmatch(zone)) is not None:
            return local.replace(tzinfo=self._timezone_from_utc_offset(offset))
        for fold in (0, 1):
            here = local.replace(tzinfo=self._zone, fold=fold)
            if here.tzname() == zone and here.astimezone(UTC).astimezone(self._zone) == here:
                return here
        try:
            return self._attach_zone_if_unambiguous(local, ZoneInfo(zone))
        except ZoneInfoNotFoundError, ValueError, OSError:
            raise self._build_time_error(f"has the unknown time zone {zone!r}") from None

    def _timezone_from_utc_offset(self, offset: re.Match[str]) -> timezone:
        minutes = int(offset[2]) * 60 + int(offset[3] or 0)
        if minutes > 14 * 60 or int(offset[3] or 0) > 59:
            raise self._build_time_error("has an invalid time zone")
        return timezone(timedelta(minutes=-minutes if offset[1] == "-" else minutes))

    def _attach_zone_if_unambiguous(self, local: datetime, zone: tzinfo) -> datetime:
        """Attach a time zone to a local time. Raise TimeParseError if a change of daylight saving time makes that time
        occur twice or not at all.
        """
        first, second = (local.replace(tzinfo=zone, fold=fold) for fold in (0, 1))
        offsets = first.utcoffset() or timedelta(), second.utcoffset() or timedelta()
        if offsets[0] == offsets[1]:
            return first
        if offsets[0] < offsets[1]:
            raise self._build_time_error(
                "does not exist in this time zone: it was left out when clocks were set forward"
            )
        raise self._build_time_error(
            f"is ambiguous: that local time came twice, because clocks were set back ({zone})",
            f"Write {first.isoformat()} for the first time or {second.isoformat()} for the second.",
        )


def _fraction_to_microseconds(part: str | None) -> int:
    return int((part or "0").ljust(6, "0")[:6])


def _parse_time_of_day(clock: re.Match[str] | None) -> tuple[int, int, int, int] | None:
    """Convert a regex match of a time such as `2:30:15 pm` to (hour, minute, second, microsecond).
    Return midnight if `clock` is None, and None if a value is out of range.
    """
    if clock is None:
        return 0, 0, 0, 0
    hour, minute, second = int(clock[1]), int(clock[2]), int(clock[3] or 0)
    if clock[5]:
        if not 1 <= hour <= 12:
            return None
        hour = hour % 12 + 12 * (clock[5].lower() == "p")
    if hour > 23 or minute > 59 or second > 59:
        return None
    return hour, minute, second, _fraction_to_microseconds(clock[4])


class LocalTimeZone(tzinfo):
    """The time zone of this machine, or of the TZ variable, with its past and future changes."""

    def _as_local_datetime(self, moment: datetime | None) -> datetime:
        return (moment or datetime.now(UTC)).replace(tzinfo=None).astimezone()

    def utcoffset(self, moment: datetime | None) -> timedelta | None:
        return self._as_local_datetime(moment).utcoffset()

    def tzname(self, moment: datetime | None) -> str | None:
        return self._as_local_datetime(moment).tzname()

    def dst(self, moment: datetime | None) -> timedelta | None:
        del moment
        return None

    def fromutc(self, moment: datetime) -> datetime:
        here = moment.replace(tzinfo=UTC).astimezone()
        found = here.replace(tzinfo=self, fold=0)
        return found if found.utcoffset() == here.utcoffset() else found.replace(fold=1)

    def __str__(self) -> str:
        return "local time"
