"""The commands that replace the source and look after the database servers.

| module | commands |
|---|---|
| `failover`, `give_up` | those of `kingbus source` with these names, and `candidates` |
| `records` | `kingbus source maintenance`, `review`, `reseeded` and `clear-failures` |
| `guard` | `kingbus source guard` |
| `roles` | `kingbus source rejoin`, `fence`, `call-off` and `semi-sync` |
| `instance` | `kingbus instance` |
| `readiness` | `kingbus doctor --as` |
| `shared` | their common options and steps |
"""

from pathlib import Path
from typing import TYPE_CHECKING

from kingbus.base.feature_problems import register_problems
from kingbus.cli.command_line import CommandLine

if TYPE_CHECKING:
    from kingbus.cli.command_line import ServerExamination
    from kingbus.mysql.servers.server import OperatorAccount


def register(line: CommandLine) -> None:
    register_problems("kingbus.failover.problems")
    source = line.group("source")
    source.add("kingbus.failover.commands.records", "reseeded", before="clear-incident")
    source.add("kingbus.failover.commands.records", "clear-failures", before="status")
    source.add("kingbus.failover.commands.failover", "candidates failover")
    source.add("kingbus.failover.commands.roles", "call-off")
    source.add("kingbus.failover.commands.records", "review")
    source.add("kingbus.failover.commands.roles", "rejoin fence")
    source.add("kingbus.failover.commands.guard", "guard")
    source.add("kingbus.failover.commands.records", "maintenance")
    source.add("kingbus.failover.commands.roles", "semi-sync")
    source.add("kingbus.failover.commands.give_up", "give-up")
    source.list_in_help({"Inspect the source": "candidates"})
    source.list_in_help(
        {"Protect commits and availability": "semi-sync guard maintenance clear-failures"}, before="forget"
    )
    source.list_in_help({"Change the primary": "failover call-off review rejoin fence"}, before="forget")
    source.list_in_help({"Continue after a loss of data": "give-up reseeded"}, before="clear-incident")
    source.common_options["failover"] = "--to --as --target-password-file"
    source.common_options["rejoin"] = "--as --target-password-file --rewind"
    source.common_options["guard"] = "--as --target-password-file --candidate"

    instance = line.add_group("instance", "The database servers: list them, seed or add a replica.", before="server")
    instance.add("kingbus.failover.commands.instance", "list:list_instances add seed copy-accounts verify")
    instance.add("kingbus.failover.commands.instance", "set:set_instance remove")
    instance.list_in_help({"Inspect the servers": "list verify", "Add a replica": "seed add copy-accounts"})
    instance.list_in_help({"Change the record of a server": "set remove"})
    line.list_in_help({"Manage databases and failover": "instance"})

    line.examine_servers = _examine_servers


def _examine_servers(admin: str, token_file: Path | None, account: OperatorAccount) -> ServerExamination:
    from kingbus.failover.commands.readiness import ReadinessExamination

    return ReadinessExamination(admin, token_file, account)
