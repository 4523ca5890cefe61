"""The binlog without input or output: events, GTID sets, checksums and batches.

| module | contains |
|---|---|
| `ingest`, `receive_buffer`, `batch` | cutting a source's stream into batches |
| `event_reader`, `tagged_gtids`, `few_events` | reading many events at once, and a few one by one |
| `boundary`, `transactions` | where transactions begin and end |
| `resume` | where a session of the receiver continues |
| `header`, `event_types`, `events`, `charsets` | single events |
| `checksum`, `large_event` | the CRC32 of events, and events of 16 MiB or more |
| `artificial` | events that a source sends although they are in no file |
| `gtid` | GTID sets |
| `mariadb`, `mariadb_gtid`, `mariadb_compat` | MariaDB's events, GTIDs and older replicas |
| `mariadb_order`, `mariadb_domains` | the order of a MariaDB domain, in a log and in a stream |
| `semi_sync` | semi-sync headers and acknowledgements |
| `errors` | the errors of events and of a source's stream |
"""
