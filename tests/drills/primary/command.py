"""Let a primary live behind one address, with and without GTIDs, and follow only the printed advice.

    scripts/drill primary --jobs 2                        60 seeds, which have every kind of event in each mode
    scripts/drill primary --seed 17                       one of them again
    scripts/drill primary --reader replica --events 1     without Java, and only each seed's featured event

A seed draws two or three events: a reboot, a crash, a blue/green switch, a move to a server that a copy tool has
filled, a lost end, a restore in place or to a new server, a purge while the relay is down, or a change to GTIDs by the
manual. Odd seeds begin with GTIDs. Three writers insert, update and delete in four tables throughout, and each start of
a server gives the tables each other's numbers. The leader of three nodes is killed around the event. Any 60
seeds in a row have every kind of event in each mode in which it can occur.

At a switch, green may have a newer version, heartbeats or FLUSH and ANALYZE of its own, an added column, keys that a
purged statement has widened, a purged log, another address, or another `binlog_checksum` or `binlog_row_metadata`. It
may give GTIDs to blue's transactions, or switch GTIDs on as it takes over; the relay then changes to GTIDs. The relay
may be behind, and blue may log heartbeats, FLUSH and ANALYZE after green was detached. For a moment, the address may
lead to a server without a log, or back to blue.

Some switches occur only as a seed's featured event. Green backfills a column, truncates a table or swaps one, and blue
then changes the same rows. Both add a column to one table, or green adds an AUTO_INCREMENT column and blue a row.
Green drops a new column's default, adds a cascading key or inserts a row, and blue then writes what they affect. Blue
makes a table like one to which green has added a column. Green writes to a table that has another provider's name.
Widened keys are not logged, or are followed by a logged CREATE INDEX, or by nothing but heartbeats. Both servers and
the relay change to GTIDs just before the switch. Green was the primary before the relay's start. A heartbeat of green
calls a stored function that writes. Likewise, a copy takes over while the relay is behind.

The readers are a replica, Debezium, and python-mysql-replication three times: for all tables, with `only_tables`, and
as a user with `--tables`. The last two may go by GTID. A reader stays connected, is away until the event is over, or is
restarted twice after it. Debezium needs Java 25 and Maven; --reader chooses the readers.

The operator runs whichever command `kingbus status` and `kingbus source status` offer first, with the others of the
same sentence, and fills in only the place that the provider publishes for `--at PLACE`. It is a violation if such a
command fails, if the relay stays stuck or its status DOWN, or if any output offers to erase the primary, or names a
GTID set for a relay without GTIDs. The status cannot know what the relay will find at a published place or a new
address, so these commands alone may be answered with another one. Where the advice says so, the operator also waits,
sets `gtid_mode`, or changes the replica's tables and lets Debezium read the schema anew.

A switch must need no command unless a table has changed, green has purged GTIDs of its own, or it is a failback without
GTIDs. Apart from that, the relay may ask only for a new address, for a `gtid_mode` in which green sends its log, and
without GTIDs for the place after MySQL 5.7 or a purged overlap. Any other command is a violation. So is any advice to
purge a log, and an offer of `accept-gap` or `give-up` while the address leads astray, or at a switch that needs neither
a place nor a decision. A last column that green has added must reach the readers without a gap. After any other change
that green has logged and kept, every reader must get an error.

After each event, the changes that each reader has delivered are replayed. Each must fit the row before it, and the
result must have all values of the primary's tables. Only if the event may end in a gap may a reader have an error
instead, and then no row from beyond the gap. Without GTIDs, it must also have what the relay had before the gap, and
the error must name a place. A reader that goes on at that place must get every later row. The others begin anew with a
snapshot through the relay, and are judged again.

After some events, dumps are started at stored offsets, and must bring exactly the later orders. The primaries give out
GTID sets and positions around the beginnings of their files, also before the relay's start; the relay may refuse
those. python-mysql-replication stores each position that it passes. The relay may refuse such a position only if
another primary has taken over, and its error must then name the file at which the reader can go on. The replica and
python-mysql-replication follow that advice too. The end of a file that green closed as a replica and may no longer
show is left out if, by chance, an event begins there in a former primary's file of that name.

After a violation, `operator.log` among the logs has all that the operator ran and read.
"""

import argparse
import contextlib
from collections import Counter
from collections.abc import Sequence
from functools import partial

from scripts.runner import environment, seeds
from tests.drills.cdc.consumers import COMMANDS
from tests.drills.clients.toolchains import UnreachableError
from tests.drills.primary import lives
from tests.drills.primary.drills import ERRORS, KILLS, OFFSETS, QUESTIONS, RESTARTS, STALLS, Drill


def perform(given: argparse.Namespace, job: seeds.Job, seed: int) -> seeds.Result:
    life = lives.draw(seed, events_max=given.events)
    with seeds.world_in(job.logs / f"seed-{seed}", drawn=life) as world, contextlib.ExitStack() as stack:
        drill = Drill(world, stack, life, given.reader)
        drill.run()
    covered = Counter(label for event in life.events for label in event.labels)
    text = f"{life}: {drill.counts[STALLS]} stalls, {drill.counts[ERRORS]} errors"
    return seeds.Result(text, is_violation=False, counts=drill.counts + covered)


def main(parser: argparse.ArgumentParser, words: Sequence[str]) -> int:
    parser.add_argument("--reader", choices=lives.READERS, action="append", help="only this one; can be repeated")
    parser.add_argument("--events", type=int, choices=(1, 2, 3), default=3, help="at most so many in a life")
    given = seeds.parse(parser, words, count=lives.SEEDS_FOR_ALL)
    given.reader = list(dict.fromkeys(given.reader or lives.READERS))
    environment.fetch(*lives.VERSIONS)
    if lives.DEBEZIUM in given.reader:
        try:
            COMMANDS[lives.DEBEZIUM]()
        except UnreachableError as error:
            parser.error(f"Debezium cannot be built: {error}. Name the other readers with --reader")
    always = [*lives.list_labels(), STALLS, QUESTIONS, ERRORS, KILLS, RESTARTS, OFFSETS]
    return seeds.run(given, lambda job: partial(perform, given, job), always=always)
