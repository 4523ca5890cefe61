"""The steps that an operator takes at the database servers after an upgrade."""

import json
from collections.abc import Iterator
from typing import Any

from tests.drills.guard.sites import OPERATOR
from tests.drills.upgrade.released_site import ReleasedSite


def follow_doctor(site: ReleasedSite) -> Iterator[str]:
    """Run the statements that `doctor --as` prints, and yield whatever is still amiss then."""
    for server in _ask_doctor(site)["servers"]:
        for statement in server["statements"]:
            site.note(f"as an administrator at {server['address']}: {statement}")
            site.servers_by_address()[server["address"]].execute(statement)
    for step in _ask_doctor(site)["steps"]:
        if not step["ready"]:
            yield f"after the doctor's statements, {step['step']} is not ready: {step['detail']}"


def log_column_names(site: ReleasedSite) -> None:
    for server in site.servers.values():
        server.execute("SET GLOBAL binlog_row_metadata = FULL")


def _ask_doctor(site: ReleasedSite) -> dict[str, Any]:
    [readiness] = json.loads(site.kingbus("doctor", "--as", OPERATOR, "--json").stdout)["readiness"]
    return dict(readiness)
