"""Binlog files in a store outside the cluster, and dumps that go back further than the disk.

The leader copies files there, and every member serves dumps from there. Must not know HTTP,
configuration files or Raft.

| module | contains |
|---|---|
| `store`, `errors` | what a store is, and how it may fail |
| `directory`, `s3`, `s3_connection` | the two kinds of store |
| `encrypting_store`, `cipher`, `key_watch` | encryption around either, its format, and its keys |
| `catalogue`, `archived_file`, `origin` | the archived files, and the entry of each |
| `file_notes` | the tables and statements of a file, for searches |
| `archiver`, `file_upload`, `chunks` | copying closed files |
| `piece_writer`, `pieces` | copying the open file |
| `file_stream`, `extended_log` | archived files as batches, before those of the node's own log |
| `dumper`, `reads` | dumps from both, and the files that are being read |
| `cleanup`, `keep_policy`, `over_limit` | deleting old files, and why some stay beyond the limit |
| `backup_lists`, `backup_mirror` | backups and filtered replicas, copied to the archive |
| `verify`, `checks` | checks of an archive |
| `imports/` | an archive made from files |
| `restore_plan`, `restored_log` | a new cluster's first log, made from an archive |
"""
