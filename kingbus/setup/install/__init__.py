"""The work of `kingbus setup install`.

| module | contains |
|---|---|
| `installation` | the checks and files of one bundle on this machine |
| `delivery`, `removed_data` | which of the machine's files a bundle replaces; a removed member's directory |
| `rollout`, `own_node` | restart what is outdated; ask whether the cluster can spare it |
| `machine`, `ports`, `selinux` | this machine's users, systemd and addresses; what SELinux forbids there |
| `database_warnings` | what is wrong with the start and stop of this machine's database server |
| `services` | the units as they must be on this machine, and the commands that stand in for them |
"""
