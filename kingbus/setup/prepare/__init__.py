"""The work of `kingbus setup prepare`.

| module | contains |
|---|---|
| `survey`, `topology` | read the servers; find the primary and check its replicas |
| `settings`, `reserve` | the lines of `my.cnf` that the servers lack; the size of the nodes' reserve |
| `start` | checks `--start-from` |
| `relay_rules` | all that a relay-only site asks of its primary |
| `server_steps`, `option_places` | the operator's steps that put them in place; the commands for that |
| `runner` | checks the servers, and writes the site's folder |
"""
