"""The tasks and routes of a node that has an archive.

| module | contains |
|---|---|
| `register` | how the archive joins a node |
| `wiring`, `start_check` | how these are built; the look at the store before the node runs |
| `routes`, `backups` | the operations on the archive, and on the list of backups |
| `archiver`, `piece_writer` | copying closed files, and the open one |
| `memory`, `owed` | what a node remembers of its archive, such as the files that were purged too early |
| `refetch` | fetching those files from the source again |
| `extended_log` | archived files as batches, before those of the node's own log |
| `dumper` | dumps from both |
| `cleanup`, `keep_policy` | deleting old files that nobody reads, and why some stay beyond the limit |
| `backup_mirror` | copying the lists of backups and filtered replicas to the archive |
| `checks` | checks of the archive, and of its keys |
| `sharing` | whether all members see one archive |
| `loss_watch` | files that the archive has lost, and backups that needed them |
| `problems` | the problems that those two checks and the cleanup raise |
"""
