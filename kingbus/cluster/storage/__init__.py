"""The log on disk, the database derived from it, and the data directory that holds both.

Everything here is synchronous; callers run blocking functions in threads. See `log` for the threading rules.

| module | contains |
|---|---|
| `directory`, `layout` | the data directory, replacing several files as one step, and the names of its files |
| `pause` | borrowing the directory of a running node |
| `ballast` | the space that is reserved for a full disk |
| `log`, `appender` | the log, and its writing half |
| `zeros_ahead` | the zeros that make syncs cheaper |
| `stored_entries`, `tails`, `cache` | its reading half, and which entries were verified |
| `segment`, `record` | a segment, and its records |
| `packing` | rewriting closed segments of small entries in blocks |
| `block`, `block_reader` | such a block, and reading it |
| `at_rest`, `log_keys` | compression and encryption of entries, and of notes |
| `open_log`, `crash_scan`, `replay` | opening the log: finding it and reading its records |
| `verify`, `repair` | checking and repairing the log of a stopped node |
| `damage`, `live_repair` | damage in a running node's log, and its repair |
| `snapshot_files` | the content of snapshots, and interrupted installations |
| `copy` | taking over another member's files |
| `state_store`, `database`, `keys` | the result of applying the log, in RocksDB |
| `files`, `errors` | operations on files, and the errors of the data directory |
"""
