"""A guard's comparison of a candidate with the source, and its form in the guard's report. No I/O."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Final

from kingbus.mysql.servers import json_form

_REPORT_KEY: Final = "likeness"
"""The key among a server's facts, where older leaders ignore it."""


@dataclass(frozen=True, slots=True, kw_only=True)
class CandidateComparison:
    """How a candidate differs from the source in its settings and in the applications' accounts."""

    source: str
    settings: tuple[str, ...] = ()
    """The names of what differs."""
    text: str = ""
    remedy: str = ""
    account_gaps: str = ""

    @property
    def differences(self) -> tuple[str, ...]:
        return (*self.settings, "accounts") if self.account_gaps else self.settings

    def add_to(self, facts: Mapping[str, Any]) -> dict[str, Any]:
        return {**facts, _REPORT_KEY: json_form.to_json_value(self)}

    @classmethod
    def find_in(cls, facts: Mapping[str, Any] | None) -> CandidateComparison | None:
        """Return None if the guard has not compared the server, or has sent what this release cannot read."""
        if not facts or _REPORT_KEY not in facts:
            return None
        try:
            found: CandidateComparison = json_form.dataclass_from_json(cls, facts[_REPORT_KEY])
        except ValueError:
            return None
        return found
