"""`kingbus source guard`: keeps each server in its recorded role, and replaces a dead source.

| module | contains |
|---|---|
| `reasons` | why one candidate is promoted and the others are not, in words |
| `rule` | every decision; pure |
| `readiness` | whether the guard could replace and reopen the source; pure |
| `runner` | reports to the leader, and promotes |
| `home` | holds back the guard of a cloned machine |
| `start_watch` | reads how this machine's servers would start and stop, and their free space |
| `takeover` | bounds the waits for a silent source, for somebody else's promotion, and for a candidate with trouble |
| `witness` | whether semi-sync can have been off while the relay was down |
| `watcher` | looks at one server in a thread of its own; estimates its backlog, and repeats a refused login |
| `glance` | reads only what changes often, between the looks at a healthy server |
| `comparer` | compares candidates with the source, and a new source with what the applications had, in a thread |
| `failures` | tells the leader what this guard has failed to do, and why it chose a candidate |
| `steps` | the changes at one server |
"""
