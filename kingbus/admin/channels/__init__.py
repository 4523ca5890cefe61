"""Admin operations for replication channels, each of which relays the binary log of one source server.

`changes` adds and removes channels, and `channel` defines their interface. `source`, `source_change` and `source_gaps`
configure and repair replication from the source. `leader_status`, `source_status` and `source_report` report on it.
`source_keys` and `described_source` compare and apply a description of the source, key by key.
`servers` and `listener` control the ports to which replicas connect. `command_reports` takes what commands have done at
a server, for the events.
`reader_needs` and `reader_watch` judge whether the source logs what its readers need.
`models` has the bodies and replies that several of these use.
`newest_file` tells the nodes which files the source has closed.
`primary_reads` and `primary_watch` tell proxies which server is the primary.
`held_semi_sync` keeps a cluster that may have been founded twice from acknowledging commits.
"""
