"""Reads the connectors' settings from the manual, so that every drill tries what users are told to set."""

import re

from tests.support import manual

_ADDRESSES_OF_DEBEZIUM = ("connector.", "topic.", "database.")


def read_options(connector: str) -> dict[str, str]:
    """Return the manual's settings as options of a reader's program, except those that name a server or tables."""
    page = (manual.REFERENCE / "connectors.md").read_text()
    if connector == "debezium":
        pairs = re.findall(r"^([\w.]+)=(.*)$", manual.block(page, "Debezium", "properties"), re.MULTILINE)
        return {f"debezium.{key}": value for key, value in pairs if not key.startswith(_ADDRESSES_OF_DEBEZIUM)}
    if connector == "flink-cdc":
        pairs = re.findall(r"'([^']+)' = '([^']*)'", manual.block(page, "Flink CDC", "text"))
        return {f"flink.{key}": value for key, value in pairs if "." in key}
    return {}
