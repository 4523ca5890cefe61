"""The work of `kingbus setup install`.

| module | contains |
|---|---|
| `installation` | the checks and files of one bundle on this machine |
| `delivery` | which of the machine's files a bundle replaces |
| `rollout`, `own_node` | restart what is outdated; ask whether the cluster can spare it; set removed data aside |
| `machine` | this machine's users and systemd |
| `checks` | its addresses, what SELinux forbids there, and faults in the start and stop of its database server |
| `services` | the units as they must be on this machine, and the commands that stand in for them |
"""
