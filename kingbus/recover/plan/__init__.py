"""Plans a point-in-time recovery, which replays the relay's binlog onto a restored backup. This package must not depend
on HTTP or connect to the restored server.
| module | contains |
|---|---|
| `roll_forward`, `plan_start` | the transactions that a recovery applies, and where it starts |
| `left_out` | formatting of the GTID sets that a recovery skips (`--without`) |
| `by_hand` | the SQL statements that perform a recovery without kingbus |
| `dependence`, `dependents` | the search for transactions that depend on skipped transactions |
| `changed_rows` | tracking of the rows that skipped transactions changed |
| `filter_survey` | the check whether only some tables can be recovered (`--only`) |
"""
