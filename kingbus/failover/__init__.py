"""Replaces a dead source, and looks after the database servers that can take its place.

`node/` is the leader's side, and changes no database server. All else works with the operator's own login, and nodes
never run it. A procedure returns a report; its command in `commands/` parses the options and prints.

| module | contains |
|---|---|
| `problems` | its problems and health checks |
| `fitness` | whether a server could be promoted now |
| `likeness` | how a candidate's settings and accounts differ from the source's, by a guard's report |
| `promotion/` | makes a replica the source |
| `rejoin/` | makes a former source, or a fresh copy, a replica |
| `adoption/` | moves a replica or a restored backup under the relay |
| `review/` | finds what the applications miss at a promoted server |
| `guard/` | promotes and rejoins when the source dies, without an operator |
| `placement/` | moves replicas between nodes, and retires a server |
| `seed/` | copies the data to a server, and attaches it |
| `verify/` | compares a server's tables and rows with the source's |
| `app_accounts/` | finds and copies the applications' accounts that a replica lacks |
| `readiness/` | says whether a site is ready for semi-sync, a failover and an undo |
| `machine_files` | reads from this machine's files how its database server starts and stops |
| `semi_sync/` | switches semi-sync on, and off in an emergency |
| `channel/` | changes a replica's channel, and locks others out meanwhile |
| `shared/` | the steps that several procedures take |
"""
