"""`kingbus source guard`: keeps each server in its recorded role, and replaces a dead source.

| module | contains |
|---|---|
| `reasons` | why one candidate is promoted and the others are not, in words |
| `rule` | every decision; pure |
| `readiness` | whether the guard could replace and reopen the source; pure |
| `runner` | reports to the leader, and promotes |
| `home`, `machine_note` | hold back the guard of a cloned machine |
| `start_watch` | reads how this machine's servers would start and stop |
| `takeover` | waits for a silent source beside the nodes, and for somebody else's promotion |
| `other_promoter` | bounds the wait for that promotion |
| `setbacks` | the candidates' known trouble, and how long to wait for one; pure |
| `explanation` | tells the leader why a candidate was chosen, for the journal |
| `witness`, `testimony_file` | whether semi-sync can have been off while the relay was down |
| `backlog` | how long a replica needs for its relay log, and whether it can write that log; pure |
| `refusals` | when to repeat a login that a server has refused; pure |
| `watcher` | looks at one server in a thread of its own |
| `glance` | reads only what changes often, between the looks at a healthy server |
| `comparer` | compares the candidates' settings and accounts with the source's, in a thread of its own |
| `reviewer` | compares a new source with what the applications had, in that thread |
| `failures` | tells the leader what this guard has failed to do |
| `volume` | the free space of a server on the guard's own machine |
| `steps` | the changes at one server |
"""
