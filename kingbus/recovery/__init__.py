"""Plans a point-in-time recovery on the relay. Must not know HTTP or the server that is recovered.

| module | contains |
|---|---|
| `plan`, `plan_start` | what a recovery needs, and where it starts |
| `left_out` | sets of transactions that are left out, in requests and messages |
| `by_hand` | the statements that perform a plan without kingbus |
| `dependence`, `dependents` | which transactions depend on some that are left out |
| `changed_rows` | recognizes their rows, also after the columns have changed |
| `filter_survey` | what stands in the way of recovering only some tables |
"""
