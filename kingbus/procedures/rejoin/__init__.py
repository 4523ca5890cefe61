"""`kingbus source rejoin` and `source fence`: makes a former source or a fresh copy a replica.

| module | contains |
|---|---|
| `sets` | which of its transactions are its own; pure |
| `comparison` | asks it, the source and the relay for their sets, and checks its history |
| `own_log` | reads them from its binary log, and saves them |
| `confirmation` | whether clients may have been told of them; pure |
| `rewind` | takes them back, with the machinery of `undo` |
| `replication` | attaches it to the relay |
| `errors` | the refusals |
| `rights` | the privileges that it needs |
| `runner` | the order of the steps |
"""
