"""Finds transactions by time, GTID, table or statement, in the log and the archive as one.

| module | contains |
|---|---|
| `question`, `criteria`, `search` | a search: its options, its conditions, and its steps |
| `whole_log`, `file_scan` | the files of log and archive, read in order |
| `prefilter`, `scanner`, `descriptions` | find and describe the transactions in a file's batches |
| `renames` | the other names of the tables that are searched for |
| `connections` | the connection of a transaction, and restarts of the source |
| `times`, `commit_times` | times as users type them, and as events carry them |
| `moments`, `doubts` | a moment in the log, and times around it that contradict it |
| `ends` | the end of the log at a transaction or moment |
| `xa_outcomes`, `limits` | how XA transactions ended; what a search misses |
| `ranges`, `table_log` | the bytes of chosen transactions or tables, for an undo |
"""
