"""Lets a member that is far behind catch up by downloading another member's data files instead of replaying the Raft
log.

`recipient` decides when to download, and `choice` picks the peer to download from (the donor). `download` and
`read_ahead` transfer the files, `donating` serves them on the donor, and `calls` defines the RPC methods.
`cluster.storage.copy` handles the files on disk.
"""
