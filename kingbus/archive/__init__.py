"""The binlog archive: a copy of the binlog files in a bucket or directory, which outlasts the nodes' own.

| module | contains |
|---|---|
| `store`, `errors` | what a store is, whether it can be written, and how it may fail |
| `problems` | its problems and health checks |
| `files/` | what an archive holds, and how that is written and read |
| `stores/` | the kinds of store, and the encryption around them |
| `node/` | the tasks and routes of a node that has an archive |
| `backup_contents` | what a backup of a database says about itself |
| `imports/` | an archive made from files |
| `restore/` | a new cluster's first log, made from an archive |
| `commands/` | `kingbus archive`, `kingbus backup` and `kingbus storage restore` |
"""
