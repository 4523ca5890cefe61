"""Plans a point-in-time recovery, which replays the relay's binlog onto a restored backup. This package must not depend
on HTTP or connect to the restored server.
| module | contains |
|---|---|
| `roll_forward`, `plan_start` | the transactions that a recovery applies, its start, and the SQL to do it by hand |
| `left_out` | formatting of the GTID sets that a recovery skips (`--without`) |
| `dependence`, `dependents` | the search for transactions that depend on skipped transactions |
| `changed_rows` | tracking of the rows that skipped transactions changed |
| `filter_survey` | the check whether only some tables can be recovered (`--only`) |
"""
