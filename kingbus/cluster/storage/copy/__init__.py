"""Starts or repairs a member (the recipient) by copying another member's files (the donor's).

| module | contains |
|---|---|
| `offer`, `donor` | the description of a donor's files, and reading them while it runs |
| `plan` | which segments make up the new log: own ones, staged ones, and the donor's |
| `staging` | receiving and verifying files, and where they wait |
| `install` | replacing log and index of a closed node |
| `errors` | why a copy cannot continue |
"""
