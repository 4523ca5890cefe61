"""What an archive holds, and how that is written and read.

| module | contains |
|---|---|
| `catalogue`, `archived_file`, `origin` | the archived files, and the entry of each |
| `file_notes` | the tables and statements of a file, for searches |
| `file_upload`, `chunks`, `pieces` | the objects of a closed file, and of the open one |
| `file_stream` | archived files as batches, and reading their large events again |
| `backup_lists` | backups and filtered replicas, copied to the archive |
| `verify` | checks of an archive |
"""
