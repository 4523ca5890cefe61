"""Lets a member that is far behind catch up by downloading another member's data files instead of replaying the Raft
log.

`recipient` decides when to download, and picks the peer to download from (the donor). `download` transfers the files,
`donating` serves them on the donor, and `calls` defines the RPC methods. `cluster.storage.copy` handles the files on
disk.
"""
