"""A member that is far behind copies a peer's files. `storage.copy` handles the files.

| module | contains |
|---|---|
| `choice` | whether a copy pays, and from whom |
| `calls` | the peer methods and their bodies |
| `donating` | the donor's side |
| `download` | one offer, from the donor into the staging directory |
| `read_ahead` | how many reads of a download are in flight |
| `recipient` | when a member copies, and when it gives up |
"""
