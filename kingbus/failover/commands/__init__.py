"""The commands that replace the source and look after the database servers.

| module | commands |
|---|---|
| `failover`, `give_up`, `review`, `maintenance` | those of `kingbus source` with these names, and `candidates` |
| `guard`, `guard_trust` | `kingbus source guard` |
| `roles` | `kingbus source rejoin`, `fence`, `call-off` and `semi-sync` |
| `instance`, `instance_accounts`, `instance_setup`, `instance_verify` | `kingbus instance` |
| `readiness` | `kingbus doctor --as` |
"""

from kingbus.cli.command_line import CommandLine


def register(line: CommandLine) -> None:
    del line
