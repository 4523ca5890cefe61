"""Prints each transaction's row changes as a line of JSON, from whichever node is available.

    KINGBUS_SERVER_PASSWORD=... python consumer.py USER SERVER_ID CHECKPOINT HOST:PORT...

All nodes have the same files and positions, so a checkpoint from one is valid on the others.
"""

import itertools
import json
import os
import sys
import time
from contextlib import closing
from pathlib import Path
from typing import Any

import pymysql
from pymysqlreplication import BinLogStreamReader, binlogstream
from pymysqlreplication.event import QueryEvent, RotateEvent, XidEvent
from pymysqlreplication.row_event import DeleteRowsEvent, UpdateRowsEvent, WriteRowsEvent

KINDS = {WriteRowsEvent: "insert", UpdateRowsEvent: "update", DeleteRowsEvent: "delete"}
UNSUPPORTED = {
    38: "an XA transaction",
    39: "a partial JSON update",
    40: "a compressed transaction",
    **dict.fromkeys(range(166, 172), "compressed rows"),
}
"""By event type. To skip these would lose changes."""
FINAL_ERRORS = {1045, 1227, 1236}
"""A wrong password, a missing privilege, a position that is gone: no other node would help."""
SILENT_SECONDS = 10


def save(checkpoint: Path, file: str, position: int) -> None:
    draft = checkpoint.with_name(checkpoint.name + ".new")
    with draft.open("w") as out:
        json.dump([file, position], out)
        out.flush()
        os.fsync(out.fileno())
    draft.replace(checkpoint)


def printable(value: Any) -> Any:
    """Convert a value for JSON. The library returns the keys of JSON columns as bytes."""
    if isinstance(value, dict):
        return {printable(key): printable(each) for key, each in value.items()}
    if isinstance(value, list):
        return [printable(each) for each in value]
    if isinstance(value, bytes):
        return value.decode(errors="backslashreplace")
    return value if value is None or isinstance(value, int | float) else str(value)


def consume(settings: dict[str, Any], server_id: int, checkpoint: Path) -> None:
    """Read until the connection ends. A transaction that is cut short is not printed."""
    try:
        file, position = json.loads(checkpoint.read_text())
    except FileNotFoundError:  # Any other error must not pass for a first start.
        file, position = None, None  # The library then starts at the end of the log.
    stream = BinLogStreamReader(
        connection_settings=settings,
        server_id=server_id,
        log_file=file,
        log_pos=position,
        resume_stream=True,
        blocking=True,
        slave_heartbeat=SILENT_SECONDS / 5,
        filter_non_implemented_events=False,
    )
    changes: list[dict[str, Any]] = []
    with closing(stream):
        for event in stream:
            if event.event_type in UNSUPPORTED:
                sys.exit(f"{stream.log_file} has {UNSUPPORTED[event.event_type]}")
            if kind := KINDS.get(type(event)):
                table = f"{event.schema}.{event.table}"
                changes += [{"table": table, "kind": kind, **row} for row in event.rows]
            elif is_commit(event) or isinstance(event, RotateEvent):
                if changes:
                    sys.stdout.write(json.dumps(printable(changes)) + "\n")
                    sys.stdout.flush()
                    changes = []
                save(checkpoint, stream.log_file, stream.log_pos)


def is_commit(event: Any) -> bool:
    return isinstance(event, XidEvent) or (isinstance(event, QueryEvent) and event.query == "COMMIT")


def main(user: str, server_id: str, checkpoint: str, *nodes: str) -> None:
    # Otherwise the library reconnects by itself: to the same node, and inside a transaction.
    binlogstream.MYSQL_EXPECTED_ERROR_CODES.clear()
    for node in itertools.cycle(nodes):
        host, _, port = node.rpartition(":")
        settings = {
            "host": host.strip("[]"),
            "port": int(port),
            "user": user,
            "password": os.environ["KINGBUS_SERVER_PASSWORD"],
            "connect_timeout": SILENT_SECONDS,
            "read_timeout": SILENT_SECONDS,
        }
        try:
            consume(settings, int(server_id), Path(checkpoint))
        except pymysql.MySQLError as error:
            if error.args and error.args[0] in FINAL_ERRORS:
                sys.exit(f"{node}: {error}")
            sys.stderr.write(f"{node}: {error}; trying the next node\n")
        time.sleep(0.5)


if __name__ == "__main__":
    if len(sys.argv) < 5 or "KINGBUS_SERVER_PASSWORD" not in os.environ:
        sys.exit(__doc__)
    main(*sys.argv[1:])
