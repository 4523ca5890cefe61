"""The summary that an undo or a recovery prints of the selected transactions."""

import pytest

from kingbus.recover.commands.options import format_selection_summary
from kingbus.recover.mistakes.finding import SelectionSummary


@pytest.mark.parametrize(
    ("connection", "text"),
    [
        (17, "17 at server 2 (1 transaction)"),
        (None, "unknown at server 2, whose binlog does not name the connection (1 transaction)"),
    ],
)
def test_the_summary_names_the_connection_or_says_why_it_is_unknown(connection: int | None, text: str) -> None:
    connections = [{"server_id": 2, "connection": connection, "transactions": 1}]
    summary = SelectionSummary(transactions=1, connection_count=1, connections=connections)
    assert f"  connections  {text}" in format_selection_summary(summary)
