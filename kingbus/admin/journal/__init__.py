"""The event journal (`kingbus events`): a history of cluster events such as elections, failovers and disconnected
replicas, written by the Raft leader.

`observations` describes the current state and follows semi-sync at the source, and `repairs` describes repairs.
`change_detector` decides which changes need an entry, and `endings` when a warning is over. `writer` appends the
entries to the Raft log, `reader` serves them, and `webhook` posts them to an external URL.
"""
