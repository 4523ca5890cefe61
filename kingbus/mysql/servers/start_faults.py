"""What a machine's files show to be wrong with a server's start and stop, and its form in a guard's report. No I/O."""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import Any, Final

from kingbus.base.problems import Problem, ProblemCode
from kingbus.base.texts import escape_and_truncate
from kingbus.mysql.servers import json_form

_REPORT_KEY: Final = "start_faults"
"""The key among a server's facts, where older leaders ignore it."""
_NAME_CHARACTERS_MAX: Final = 500


@dataclass(frozen=True, slots=True, kw_only=True)
class StartFaults:
    late_units: tuple[str, ...] = ()
    """The server's units that a shutdown may stop after the node's."""
    writable_file: str = ""
    """If the server would start without `read_only`, the option file in whose `group` that line belongs."""
    group: str = ""

    def problems(self, address: str) -> Iterator[Problem]:
        if self.late_units:
            units = escape_and_truncate(" ".join(self.late_units), _NAME_CHARACTERS_MAX)
            yield Problem(
                code=ProblemCode.INSTANCE_STOPS_LATE,
                subject=address,
                text=f"at {address}, {describe_late_stop(units)}",
                action=f"on the machine of {address}, {advise_on_late_stop(units)}",
            )
        if self.writable_file:
            file, group = (escape_and_truncate(e, _NAME_CHARACTERS_MAX) for e in (self.writable_file, self.group))
            yield Problem(
                code=ProblemCode.INSTANCE_STARTS_WRITABLE,
                subject=address,
                text=f"{address} would take writes after a restart, because its option files lack read_only",
                action=f"on the machine of {address}, add the lines [{group}] and read_only = ON at the end of {file}; "
                "that needs no restart",
            )

    def add_to(self, facts: Mapping[str, Any]) -> dict[str, Any]:
        return {**facts, _REPORT_KEY: json_form.to_json_value(self)}

    @classmethod
    def find_in(cls, facts: Mapping[str, Any] | None) -> StartFaults:
        """Return no faults if the guard has sent none, or what this release cannot read."""
        try:
            found: StartFaults = json_form.dataclass_from_json(cls, (facts or {}).get(_REPORT_KEY, {}))
        except ValueError:
            return cls()
        return found


def describe_late_stop(units: str) -> str:
    return f"a reboot may stop the node before {units}, which can then confirm commits that the relay lacks"


def advise_on_late_stop(units: str) -> str:
    return f"run as root systemctl edit kingbus, and add the lines [Unit] and Before={units}"
