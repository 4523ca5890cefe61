"""Put real servers and a relay through what happens to estates, and compare their tables.

    scripts/drill estate             20 drills
    scripts/drill estate --seeds 200 --jobs 4
    scripts/drill estate --seed 17   one of them again

An estate is a primary, two standbys, a direct replica for reference, three nodes and a replica of the relay. An
application writes all the time, and records which commits were confirmed and which of them semi-sync promised. The seed
decides between MySQL and MariaDB (with or without `gtid_strict_mode`), semi-sync or not, standbys on the relay or on
the primary, and a list of addresses or one that moves. It then draws three to five steps, and may kill the relay's
leader after each. A seed always means the same steps, but their timing varies.

* kill, restart: of the primary or a standby; a restart also of all nodes
* freeze: the primary stands still for 0.5 or 5 s
* switchover, failover: by `source failover --as`, by the manual's steps, or by a tool that
  tells the relay nothing; a hasty tool does not let the standby catch up. The lost primary was
  killed or frozen. It stays away, becomes a standby, or returns writable, perhaps with an
  application that still writes there
* stop, errant: a standby's replication is stopped; somebody inserts a row there
* snapshot: the primary's files are put back by some commits, and it is written to again
* address: it leads to a standby for 2 s
* purge: of all closed binary logs, also of some that the stopped receiver lacks

At the end, and before the source is replaced once more, every replica of the relay must have the primary's table
checksum, the primary must have every promised commit, and `kingbus status --check` must say OK. Until then the drill
does what `status`, `doctor` and refused commands advise, the cheapest way first. These are violations:

* the verdict is OK for 20 s while a replica differs, the primary confirms nothing, or a listed
  former primary takes writes;
* the advice has not helped, and for a minute none was new;
* a commit is lost that semi-sync promised, or that the old primary had at a switchover.

On a busy machine, both times are up to four times as long.

Replicas may differ only in rows that the operator gave up with `source give-up`, or on MariaDB with `--accept-errant`;
the seed's line says so. After a violation the logs are kept, and `drill.log` has each step, command and answer. Each
job keeps its servers from seed to seed and resets them by SQL; the nodes are new each time.
"""

import argparse
from collections import Counter
from collections.abc import Sequence

from scripts.runner import environment, seeds
from tests.drills.estate.databases import Pool
from tests.drills.estate.drills import perform
from tests.drills.estate.sequences import Drill


def begin(job: seeds.Job) -> seeds.Perform:
    pool = Pool(job.servers)

    def perform_seed(seed: int) -> seeds.Result:
        drill = Drill.of(seed)
        outcome = perform(drill, pool, job.logs / f"seed-{seed}")
        counts = Counter({"direct replica rebuilt": int(outcome.has_reference_failed)})
        if not outcome.violation:
            counts["equal after advice" if outcome.advice else "equal at once"] = 1
            counts["equal but for rows that were given up"] = bool(outcome.excused)
            counts.update(f"advice {name}" for name in outcome.advice)
        return seeds.Result(f"{drill}: {outcome}", bool(outcome.violation), counts)

    return perform_seed


def main(parser: argparse.ArgumentParser, words: Sequence[str]) -> int:
    given = seeds.parse(parser, words, count=20)
    environment.fetch("modern", "mariadb")
    return seeds.run(given, begin)
