"""Recover real servers from real backups, and compare their tables with a reference server's.

    scripts/drill recovery             20 drills
    scripts/drill recovery --seeds 100 --jobs 2
    scripts/drill recovery --seed 17   one of them again
    scripts/drill recovery --faults    other kinds of backup, kills and interruptions

An application writes to a source with a one-node relay, makes a mistake, and goes on. `kingbus recover run` then
recovers a server that was restored from a backup. The seed draws:

* flavor: MySQL (a quarter of the seeds); MariaDB with `ROW` or `MIXED`
* mistake: `DROP`, `TRUNCATE`, `DELETE`, `UPDATE` or `ALTER`, of a table with or without a primary
  key
* migrations before and after it, in four seeds of five: harmless ones, renames and conversions;
  some by the real pt-online-schema-change or by gh-ost's statements
* later transactions: on other tables only, also on other rows of that table, or also on the
  mistake's rows
* backup: a dump that is sound, cut off, or without GTIDs; a dump by default options, given the GTID
  set of an earlier moment as if it had waited for its locks; another day's backup under the
  metadata of the right one; a snapshot without binary logs; a backup of a running replica that
  logs what it applies or does not, by a dump, CLONE or mariadb-backup. The source goes on writing
  during snapshots, backups of replicas and most sound dumps
* stored log: one of the forms; the long runs lie on both sides of the mistake
* end: `--before`, `--after` or `--until`; `--without`, alone or with one of these. With an end,
  the application goes on writing while the command runs
* all tables, or `--only` the mistake's, by any of its names

Every second seed draws a harmless change of a column with traffic on it instead, or a data migration: a backfill, a
change of unit, a column that moves, or a bulk update. A migration runs in one statement, in batches or row by row. Some
of these mistakes reach the table through a cascade. Half of all seeds have `binlog_row_metadata=FULL`.

The application names its rows by key and only touches rows that exist at the source, because a statement that finds no
row is in no log. The drill does what each hint says: it adds the options, runs the SQL, repairs the table with
`sql_log_bin=0` or restores again, and repeats the command. Where a hint offers two ways, the seed picks one. Each run
is judged, and these are violations:

* Exit 0 without a warning, while a table's checksum differs from that on a reference server which
  ran the same workload to that end, without what was left out. For a backup of another moment,
  a table without a key does not count, nor one whose DDL the backup already has.
* Such a difference after a warning, if the backup is sound and nothing depends on what is left out.
* After a data migration, a wrong row of the mistake's table whose key was not saved.
* Rows of a sound backup are said to differ from the log.
* A refusal or a warning although all is sound: a whole dump with GTIDs, an end that is not a
  time, and no later transaction that depends on what is left out. A snapshot may be refused for
  the holes in its set, and a clone for its replication settings. With `MIXED`, a warning that no
  row could be compared is allowed, and the data must be right. The same holds for a `DELETE`
  from a table without a key if no backup is named, and for a warning after a change of columns.
* A hint that cannot be followed, or that leads to the same refusal again.
* Any other ending than an exact result, a warning, or exit 1 with a hint.

After a violation the dump and the logs are kept; `drill.log` has every transaction and all that the command printed.
The last lines count the backups that were drawn, what the check of the start made of them, the clean, warned and
refused runs, and the hints that were followed. A wrong backup has the rows of another moment than it claims.
`scripts/test` runs a few seeds.

With `--faults` a drill takes the backup under load (a dump, a copy of the stopped server's files, by the CLONE plugin
or by mariadb-backup), and drops a table. The restored server is brought to the moment before that, to a later one, or
to a later one without the mistake, and must have the checksums that the source had then. The seed also decides whether
the files are only in the archive, whether the relay has to catch up, whether the source fails over, and whether the
leader, the command or the restored server is killed meanwhile.
"""

import argparse
from collections import Counter
from collections.abc import Sequence
from functools import partial

from scripts.runner import environment, seeds
from tests.drills.recovery import data_drills, drills
from tests.drills.recovery.databases import Pool
from tests.drills.recovery.incidents import Incident
from tests.drills.recovery.judges import SOUND_REFUSED, WRONG_REFUSED, NeedlessRefusalError
from tests.drills.recovery.sites import WrongDataError
from tests.support.drill_figures import SHARES, figures

_WRONG, _ERRORS = "wrong with exit 0", "application errors"
_NEEDLESS, _DEFINED = "refused although well defined", "well defined"


def begin(job: seeds.Job) -> seeds.Perform:
    pool = Pool(job.servers)

    def perform_seed(seed: int) -> seeds.Result:
        incident = Incident.of(seed)
        outcome = data_drills.perform(incident, pool, job.logs / f"seed-{seed}")
        counts = Counter(f"runs {ending}" for ending in outcome.endings)
        counts.update(f"hint {name}" for name in outcome.followed)
        counts.update(filter(None, [f"drawn {incident.backup_kind}", outcome.verdict]))
        counts["taken amid writes"] += outcome.was_overtaken
        reached = incident.transactions[: incident.last]
        counts.update(f"migrations by {each.tool or 'DDL'}" for each in reached if each.migration)
        counts[_WRONG] = int(isinstance(outcome.error, WrongDataError))
        counts[_ERRORS] = outcome.application_errors
        counts[_DEFINED] = int(not incident.has_dependents)
        is_blamed = bool({"--accept-dependent", "--without"}.intersection(outcome.followed))
        is_needless = is_blamed or isinstance(outcome.error, NeedlessRefusalError)
        counts[_NEEDLESS] = int(is_needless and not incident.has_dependents)
        counts.update(incident.rollout.traits if incident.rollout else ())
        counts += figures(
            is_plain=incident.has_full_metadata and not incident.has_dependents,
            is_refused=is_needless,
            is_right=outcome.is_right,
            warnings=outcome.warnings,
        )
        return seeds.Result(f"{incident}: {outcome}", bool(outcome.violation), counts)

    return perform_seed


def perform_with_faults(job: seeds.Job, seed: int) -> seeds.Result:
    drill = drills.Drill.of(seed)
    with seeds.world_in(job.logs / f"seed-{seed}", drawn=drill) as world:
        drills.perform(world, drill)
    return seeds.Result(f"{drill}: right", is_violation=False)


def main(parser: argparse.ArgumentParser, words: Sequence[str]) -> int:
    parser.add_argument("--faults", action="store_true", help="the drills with kills; 30 s each")
    given = seeds.parse(parser, words, count=20)
    environment.fetch("modern", "mariadb")
    if given.faults:
        environment.fetch("mysql-5.7", "mysql-8.0", "mysql-8.4")
        return seeds.run(given, lambda job: partial(perform_with_faults, job))
    environment.fetch("percona-toolkit")
    always = SOUND_REFUSED, WRONG_REFUSED, _WRONG, _ERRORS
    return seeds.run(given, begin, always=always, shares=((_NEEDLESS, _DEFINED), *SHARES))
