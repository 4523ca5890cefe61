"""`kingbus instance seed`: replaces a server's data with a copy of another's.

| module | contains |
|---|---|
| `donors` | chooses the server to copy from |
| `comparison` | finds tables of the source that the donor or the copy lacks |
| `prerequisites`, `rehearsal` | find the obstacles to a clone before anything is erased |
| `copy_command` | checks and runs the command of `--with` |
| `clone` | copies with MySQL's clone plugin |
| `rights` | the privileges that it needs |
| `runner` | the order of the steps |
"""
