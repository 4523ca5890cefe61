"""The stream of a user who may see only some tables. Pure: events go in, events come out.

| module | contains |
|---|---|
| `stream` | the filter of one dump: stored packets in, packets and requests out |
| `kinds`, `event_filter` | the rules, for one event after another |
| `row_runs` | the same rules for many row transactions at once |
| `statements` | what is sent of a logged statement |
| `changelog_tables` | gh-ost's table of heartbeats, which replicas get with their tables |
| `refusals` | the error for a transaction that cannot be filtered |
| `packet_buffer` | packets, checksums and positions of what is sent, and resuming inside a transaction |
"""
