"""A finding: what is wrong, why, and what to do. Pure."""

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from typing import Any, Final, TypeAlias

Facts: TypeAlias = Mapping[str, Any]

OK: Final = "OK"
WARNING: Final = "WARNING"
"""It works, but will fail, or has less in reserve than it should."""
BROKEN: Final = "BROKEN"
"""Something does not work now."""
EXIT_CODES: Final = {OK: 0, WARNING: 1, BROKEN: 2}


@dataclass(frozen=True, slots=True, kw_only=True)
class Finding:
    """One problem. `code` is a stable name of its kind, `subject` the member, source or replica."""

    severity: str
    code: str
    subject: str
    problem: str
    cause: str = ""
    action: str


def measures_of(facts: Facts) -> Iterator[tuple[str, Facts]]:
    """The members' measurements by name. Members of earlier versions have none."""
    told = facts["cluster_status"]
    for member in told["members"] if told else ():
        if measures := member.get("measures"):
            yield member["name"], measures


def worst_first(findings: Iterable[Finding]) -> list[Finding]:
    """Sorted by severity, otherwise in the same order."""
    return sorted(findings, key=lambda each: -EXIT_CODES[each.severity])


def worst_of(findings: Iterable[Finding]) -> str:
    """The severity of the worst finding; OK if there is none."""
    return max((each.severity for each in findings), key=EXIT_CODES.__getitem__, default=OK)
