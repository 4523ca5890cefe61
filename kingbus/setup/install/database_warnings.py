"""Words the warnings of `setup install` about the start and the stop of this machine's database server."""

from collections.abc import Iterable, Iterator
from dataclasses import replace
from pathlib import Path

from kingbus.failover.machine_files.survey import find_start_faults, list_database_units
from kingbus.mysql.servers.start_faults import advise_on_late_stop, describe_late_stop


def list_warnings(root: Path, guarded: Iterable[str]) -> Iterator[str]:
    """Yield the warnings, once the node's unit is written.

    Only the `guarded` servers need `read_only`: before automatic failover is ready, nobody would open them.
    """
    if units := " ".join(each.name for each in list_database_units(root) if each.stops_late):
        yield f"{describe_late_stop(units)}; {advise_on_late_stop(units)}"
    for address, faults in find_start_faults(root, guarded).items():
        for problem in replace(faults, late_units=()).problems(address):
            yield f"{problem.text}; {problem.action}"
