"""The work of `kingbus setup install`.

| module | contains |
|---|---|
| `installation` | the checks and files of one bundle on this machine; restarts what is outdated |
| `delivery` | which of the machine's files a bundle replaces |
| `own_node` | asks whether the cluster can spare this node, and sets a removed member's data aside |
| `machine` | this machine's users and systemd |
| `checks` | its addresses, what SELinux forbids there, and faults in the start and stop of its database server |
| `services` | the units as they must be on this machine, and the commands that stand in for them |
"""
