"""Admin operations for replication channels, each of which relays the binary log of one source server.

| module | contains |
|---|---|
| `changes`, `channel`, `part` | adding and removing channels; their interface; what a feature may add to each |
| `source`, `source_change`, `stored_source` | configuring replication from the source, and the stored settings |
| `source_switch`, `place_switch` | moving replication to another server, with GTIDs and without |
| `source_gaps` | going on without transactions that are lost |
| `leader_status`, `source_status`, `source_report` | reports on replication from the source |
| `source_keys`, `described_source` | comparing and applying a description of the source, key by key |
| `held_semi_sync` | keeps a cluster that may have been founded twice from acknowledging commits |
| `servers`, `listener` | the ports to which replicas connect |
| `models` | the bodies and replies that several of these use |
| `reader_needs`, `reader_watch` | whether the source logs what its readers need |
| `ahead_readers` | the records of readers that were refused for being ahead |
| `filtered_replicas` | the records of replicas that have received only some tables |
| `newest_file` | tells the nodes which files the source has closed |
| `command_reports` | what commands have done at a server, for the events |
"""
