"""The replicated state machine: what each command of the log does to the relay state. Pure.

| module | contains |
|---|---|
| `relay_state`, `contents` | applying a command, and the fields of the state |
| `command`, `changes` | the command of an entry, and what applying it changed |
| `batches`, `batch_checks`, `batch_rows` | event batches, which move the visible end |
| `fast_path_batches` | the usual event batch, checked and applied in one pass |
| `sessions`, `divergence` | sessions of the receiver, accepted gaps, sources that lost history |
| `choice`, `promotion` | who the source is, whom it has replaced, and who is to replace it |
| `hosting` | whether a provider runs the source |
| `leftovers` | what promotions have left undone |
| `failover_obstacles` | what keeps a guard from replacing the source |
| `guard_failures` | what the guards have left undone |
| `suspects` | why a server's rows may differ from the source's, and which servers have only some tables |
| `ahead_readers` | readers that were refused for having transactions that the relay lacked |
| `reader_stops` | transactions of a new source that readers would misread |
| `gaps` | where accepted gaps lie among the files |
| `places` | where a relay without GTIDs goes on at a new server, or after a gap |
| `processes` | whether the relay has pulled from a server since its start |
| `instances` | the recorded role of each database server, and the addresses at which guards may log in |
| `used_names` | the served names of all files ever held |
| `rising_names` | the names of the files for connectors |
| `source_variables` | what came before a change to GTIDs or a restore of the source; whether its TLS is inherited |
| `configuration`, `accounts` | members, listeners, users, channels, keys, join tokens and the site's revision |
| `authentication` | whether the cluster requires credentials |
| `purges`, `retention` | dropping files, and deciding which ones |
| `proven_time` | how late it is at least, if a clock may be wrong |
| `records`, `start_lists`, `packed_sets` | the state as stored: checkpoints and starts of files |
| `old_records` | what stored records of earlier releases say only in words |
| `last_lines` | the newest lines of the audit log and the journal |
| `backups` | registered backups |
"""
