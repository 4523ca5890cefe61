"""The stream of events to one replica.

| module | contains |
|---|---|
| `request` | what a client asks for |
| `start_search`, `start`, `mariadb_start` | where a dump starts, or why it is refused |
| `head_start`, `source_reports` | replicas that are ahead of the relay, and what the source has |
| `same_server` | refuses a copy of the source |
| `dump`, `session` | the dump, and which events it sends |
| `gap_stops` | the error at an accepted gap |
| `made_events`, `adapter` | artificial events, and events that a client does not know |
| `emptier` | empty transactions for those that a recovery of MariaDB leaves out |
| `output` | the packets of a dump |
| `filtered_output`, `transaction_bounds` | dumps with `--tables` |
| `prepared_search`, `trigger_search` | what those look up in the earlier log |
| `shared_sender`, `next_packets` | what is sent to all dumps at the end of the log together |
"""
