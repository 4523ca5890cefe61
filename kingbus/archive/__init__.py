"""The binlog archive: a copy of the binlog files in a bucket or directory, which outlasts the nodes' own.

This package must not depend on HTTP routes, configuration files or Raft.

| module | contains |
|---|---|
| `store`, `errors` | what a store is, and how it may fail |
| `directory`, `s3`, `s3_connection` | the kinds of store |
| `azure`, `azure_connection`, `azure_login` | the store in Azure Blob Storage, its client and its login |
| `private_authority` | how the SDKs of Azure and Google trust `archive.ca` |
| `time_limits` | how long a request to an object store may take |
| `gcs`, `gcs_connection`, `gcs_login` | the store in Google Cloud Storage, its requests, and its login |
| `encrypting_store`, `cipher`, `key_watch` | encryption around either, its format, and its keys |
| `catalogue`, `archived_file`, `origin` | the archived files, and the entry of each |
| `file_notes` | the tables and statements of a file, for searches |
| `archiver`, `file_upload`, `chunks` | copying closed files |
| `piece_writer`, `pieces` | copying the open file |
| `memory`, `owed` | what a node remembers of its archive, such as the files that were purged too early |
| `refetch`, `source_file` | fetching those files from the source again |
| `write_test` | whether a node may write to the store |
| `hangs` | noticing a store that neither works nor fails |
| `file_stream`, `extended_log` | archived files as batches, before those of the node's own log |
| `file_bytes` | reading the large events of an archived file again |
| `dumper`, `reads` | dumps from both, and the files that are being read |
| `cleanup`, `keep_policy`, `over_limit` | deleting old files, and why some stay beyond the limit |
| `backup_lists`, `backup_mirror` | backups and filtered replicas, copied to the archive |
| `verify`, `checks` | checks of an archive |
| `sharing`, `holdings` | whether all members see one archive |
| `loss_watch`, `losses` | files that the archive has lost, and backups that needed them |
| `self_check_problems` | the problems that those two checks raise |
| `writers` | whether a cluster has written to an archive |
| `imports/` | an archive made from files |
| `restore_plan`, `restored_log`, `restored_places` | a new cluster's first log, made from an archive |
"""
