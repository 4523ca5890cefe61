"""Test every client that reads a binary log with a relay, and write the table of what works.

    scripts/drill clients                             all of them, the table on standard output
    scripts/drill clients --only pymysqlreplication   one, or a pattern
    scripts/drill clients --only '*-hardships-*'      pauses and dead nodes
    scripts/drill clients --write docs/clients.md     the table into a file

The drill starts a real source (MySQL 9.7, then 8.0, 5.6 and MariaDB) and three nodes, writes a varied load, and
attaches each client to the leader. The leader is killed (`kill -9`) while rows are written, and the client continues at
another node. Two nodes accept unencrypted connections; the third requires TLS, so a client that gets in has used it.
Compression counts if less than half as many bytes arrive as without it. The clients connect to an address that leads to
another node once the first is killed. A client that reconnects by itself arrives there; any other is started again from
its last position.

Readers of rows get a source of their own, whose tables are older than its log and whose log names no columns. Their
accounts are made by the commands of change data capture. Three of them look up a table's present columns
(python-mysql-replication, go-mysql's canal, zongji); their load adds an index where the others' adds a column.

What is compared:

* a replica: the checksums of all tables, and `gtid_executed`;
* a reader of rows: every transaction with its GTID, with every row and statement in it once and
  in order, against what the same reader reports from the source itself; and the number of rows
  against how many were written;
* `mysqlbinlog` and `mariadb-binlog`: their output with each option against their output for the
  source, byte for byte except for events that a server generates; with `--raw`, the files;
* Connector/J, which reads no log: its answers against the source's;
* tap-mysql, which runs in batches: the rows that it ends with against the source's;
* mydumper: its files against those of a run at the source. Both runs must stop at a long query.

Debezium and Flink CDC also go through hardships, with the manual's settings, with and without GTIDs. Inside a large
statement, their sinks pause for 1, 12 and 60 s, their node is killed, and their node falls silent. They must end with
the source's rows, and deliver no row twice because of a pause.

A cell is `yes`, `no:` with the reason, or a dash with a note where it does not apply. A client whose compiler or
packages are missing is `not run`; the exit status is then 1, as for a `no`.

The readers are short programs of our own, one for each library, in `tests/drills/clients/{python,go,node,java}`, with
pinned packages. They need Go 1.27, Node.js 26, or Java 25 with Maven 3.10. They are built once and cached
(`KINGBUS_CACHE`, or `.cache`). Each takes a file of `NAME=VALUE` lines and prints one line of JSON for each thing it
receives:

    {"kind": "begin", "gtid": "..."}
    {"kind": "row", "change": "insert", "table": "shop.orders", "values": ...}
    {"kind": "query", "text": "CREATE TABLE ..."}
    {"kind": "end", "file": "mysql-bin.000002", "position": 1133, "gtids": "..."}

`gtids` is the set from which the library would continue, if it keeps one. Debezium does not report ends and names the
GTID in each row instead. CI runs python-mysql-replication, which needs no compiler.
"""

import argparse
import signal
import sys
from collections.abc import Sequence
from pathlib import Path

from scripts.runner import environment
from scripts.runner.summary import conclude
from tests.drills.clients import hardships
from tests.drills.clients.program import HEADER, chosen_trials, is_chosen, play, play_hardships, say, scenes
from tests.drills.clients.table import Row, markdown
from tests.support import processes


def main(parser: argparse.ArgumentParser, words: Sequence[str]) -> int:
    parser.add_argument("--only", action="append", metavar="NAME", help="this client, or a pattern; may be repeated")
    parser.add_argument("--write", type=Path, metavar="FILE", help="write the table to a file")
    parser.add_argument("--list", action="store_true", help="name the clients and end")
    given = parser.parse_args(words)
    chosen = list(chosen_trials(given.only))
    hard = [trial for trial in hardships.list_trials() if is_chosen(trial.name, given.only)]
    if given.list:
        names = [name for _, trials in scenes() for name, _, _ in trials]
        names += [trial.name for trial in hardships.list_trials()]
        sys.stdout.write("\n".join(names) + "\n")
        return 0
    if not (chosen or hard):
        parser.error(f"no client is named {', '.join(given.only)}; see --list")
    environment.fetch("modern", "mysql-8.4", "mysql-8.0", "old", "mariadb", "mydumper")
    processes.fork_kingbus()
    # An interrupted run ends what it started, too.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    rows: list[Row] = []
    try:
        for find, trials in chosen:
            play(find, trials, rows)
        play_hardships(hard)
    except KeyboardInterrupt:
        say("interrupted; everything is stopped")
        return 130
    text = markdown(rows, header=HEADER) + hardships.markdown(hard)
    if given.write is not None:
        given.write.write_text(text)
        say(f"wrote {given.write}")
    else:
        sys.stdout.write(text)
    for row in rows:
        if row.missing:
            say(f"{row.client} was not run: {row.missing}")
    return conclude(len(rows) + len(hard), "client", sum(not each.is_good for each in (*rows, *hard)))
