"""Replay every captured dialog against a relay, and compare the answers.

    scripts/drill wire                  the dialogs of ../shared/wire
    scripts/drill wire --of DIRECTORY   those of another directory

The captures have 29 dialogs, packet by packet, of MySQL 9.7, MySQL 5.6 and MariaDB 10.11 servers with their replicas,
`mysqlbinlog`, `mariadb-binlog`, python-mysql-replication and zongji. `tests/wire` plays the client's part of each
against a relay and compares every answer: greetings, fast and full logins with both plugins, statements, registration,
dumps by GTID set and by position, acknowledgements, KILL, errors, and which side closes.

The relay holds what the captured server had. All dialogs with one server together contain its files without a gap,
except for the end of one (`tests/wire/history.py`). The product's ingest cuts their events into batches, and the log
grows as it did during the capture: after a heartbeat comes only what came then. Listener, answers, dumps, relay state
and ingest are the product's, over loopback. Raft and the disk are not involved, and batches this small are never sent
with `sendfile`. The relay has the captured server's id and uuid, and its clock shows the captured time, so ids,
positions, times and checksums are compared too.

The client says what was captured, except for values that follow from the relay's own (a scramble, the thread id of a
KILL), and uses only what both it and the captured server offered. Where a client would behave differently with a relay,
an entry in `differences.py` says so.

`compare.py` lists, function by function, what is not compared: a greeting's salt and thread id, the letters of an RSA
key, the client's host in an error, most of a column's description except name and type, the optimizer's flags in EOF,
and the number of repeated heartbeats, since time advances only where the next captured packet is a heartbeat.
`differences.py` lists each intended difference by dialog and packet, with its reason; an entry that no longer has an
effect fails the tests. The tests also flip one bit in each packet of three dialogs in turn, omit packets and repeat
them, and require that each change is noticed.
"""

import argparse
import sys
from collections.abc import Sequence
from pathlib import Path

from kingbus.base import log
from scripts.runner import environment
from scripts.runner.summary import conclude
from tests.wire.differences import DIFFERENCES
from tests.wire.replay import Captures, table


def main(parser: argparse.ArgumentParser, words: Sequence[str]) -> int:
    default = environment.ROOT.parent / "shared" / "wire"
    parser.add_argument("--of", type=Path, default=default, help="directory (%(default)s)")
    parser.add_argument("--differences", action="store_true", help="print the intended differences")
    parser.add_argument("--only", metavar="NAME", help="only this dialog")
    given = parser.parse_args(words)
    if given.differences:
        for each in DIFFERENCES:
            print(f"{each.name} ({', '.join(each.dialogs)}): {each.reason}")
        return 0
    log.configure_logging(level="error")
    captures = Captures.read(given.of)
    if not captures.dialogs:
        print(f"no dialogs in {given.of}", file=sys.stderr)
        return 2
    if given.only:
        if given.only not in captures.dialogs:
            parser.error(f"no dialog in {given.of} is named {given.only}")
        captures = Captures({given.only: captures.dialogs[given.only]}, captures.histories)
    lines = table(captures)
    print("\n".join(lines))
    differences = sum(line.startswith("    ") for line in lines)
    return conclude(len(captures.dialogs), "dialog", differences)
