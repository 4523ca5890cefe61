"""Names the candidates whose rows were never compared. That is a note of `doctor`, and no problem."""

from collections.abc import Iterator
from typing import Final

from kingbus.admin.health.report import ClusterHealthReport
from kingbus.admin.health.status_rows import receiver_status_by_channel
from kingbus.admin.health.table import is_managed
from kingbus.base.texts import add_channel_option_to_commands, format_instance_verify_command
from kingbus.relay.state.instances import ROLE_REPLICA

_NEVER_COMPARED: Final = "this candidate's rows were never compared with the source's, and can differ under equal GTIDs"


def list_uncompared_candidates(report: ClusterHealthReport) -> Iterator[tuple[str, str]]:
    """Yield the subject and the text of each note. A suspect server gets none, because it has a problem."""
    for channel, source in receiver_status_by_channel(report).items():
        for row in () if is_managed(source) else source.get("instances") or ():
            is_candidate = row["role"] == ROLE_REPLICA and row["may_promote"] and not row["lacks"]
            if is_candidate and not row.get("verified_at"):
                command = add_channel_option_to_commands(format_instance_verify_command(row["address"]), channel)
                yield f"rows of {row['address']}", f"{_NEVER_COMPARED}. To compare them, reading every table: {command}"
