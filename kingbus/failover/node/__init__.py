"""The Raft leader's side of replacing the source server.

`register` adds all of this to a node.
`source_switch` moves replication to another server, using the settings in `stored_source`, and `place_switch`
does that without GTIDs. `instances` and
`instance_watch` track the database servers, and `suspects` and `filtered_replicas` mark those with possibly incomplete
data. `promotions`, `promotion_record` and `promotion_evidence` record the promotion of a replica. `guards` and
`approvals` serve the guards.
`reach` and `probe` check whether the source is alive, and `outages` tracks periods without a leader. `suspect_advice`
says what to do about a marked server.
`silence` tells a stall from a freeze, and `isolation` notices a source that only the leader reaches.
`readiness` decides whether the status says that a failover is ready, and `obstacle_advice` what to do if it is not.
`guard_failures` records what the guards have left undone, and `failure_advice` makes problems of it.
`stopped_replicas` decides when a recorded replica counts as stopped.
`ahead_readers` keeps the records of readers that were refused for being ahead.
`reviews` keeps what promotions have left undone.
`differences` keeps how the guards find the candidates to differ from the source.
`binlog_ends` bookmarks the binary logs of the candidates. `departures` has the guards move a leaving node's replicas.
"""
