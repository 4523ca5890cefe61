"""The log on disk, the database derived from it, and the data directory that holds both.

Everything here is synchronous; callers run blocking functions in threads. See `log` for the threading rules.

| module | contains |
|---|---|
| `directory`, `layout` | the data directory, and the names of its files |
| `pause` | borrowing the directory of a running node |
| `ballast` | the space that is reserved for a full disk |
| `log`, `appender` | the log, and its writing half |
| `zeros_ahead`, `mounts` | the zeros that make syncs cheaper, and the file systems that get them |
| `stored_entries`, `stored_entry`, `tails`, `cache` | its reading half |
| `segment`, `record`, `checked` | a segment, its records, and which of them were verified |
| `packing`, `packed_writer` | rewriting closed segments of small entries in blocks |
| `block`, `block_reader` | such a block, and reading it |
| `at_rest`, `log_keys`, `note_seal` | compression and encryption of entries, and of notes |
| `open_log`, `crash_scan`, `replay` | opening the log: finding it and reading its records |
| `verify`, `repair` | checking and repairing the log of a stopped node |
| `live_repair`, `repair_source` | repairing a running node's log; the entries for a repair |
| `snapshot_files` | the content of snapshots, and interrupted installations |
| `copy`, `switch` | taking over another member's files, and replacing several files as one step |
| `state_store`, `database`, `keys` | the result of applying the log, in RocksDB |
| `rocksdb_log`, `database_errors` | damage to RocksDB's own logs, and its errors |
| `files`, `errors` | operations on files, and the errors of the data directory |
"""
