"""The work of `kingbus setup prepare`.

| module | contains |
|---|---|
| `survey`, `topology` | read the servers; find the primary and check its replicas |
| `settings` | the lines of `my.cnf` that the servers lack; all that a relay-only site asks of its primary |
| `start` | checks `--start-from`, and chooses where a new relay begins, and the size of the nodes' reserve |
| `server_steps` | the operator's steps that put the lines in place, with their commands |
| `runner` | checks the servers, and writes the site's folder |
"""
