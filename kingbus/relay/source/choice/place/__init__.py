"""Finds and proves where a relay without GTIDs goes on in a binary log that does not continue its own.

From MySQL 8.0 on, a replica logs each transaction with its origin's server id and commit time. The relay's last
transactions are looked for by these in the server's whole log, and the place is the end of the last one there.

| module | contains |
|---|---|
| `window` | the relay's last transactions |
| `matching` | what a server's log has of those, with which columns, and what else lies among them |
| `likeness` | a comparison by content at a named place, and the count of twins, for logs without commit times |
| `served_dml` | the relay's statements that may depend on the server's additions |
| `verdict` | the place or the refusal, with its advice |
| `finder` | the leader's tasks that read a server's log |
"""
