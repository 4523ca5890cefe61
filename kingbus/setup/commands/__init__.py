"""`kingbus setup`: `prepare`, `install`, `apply` and `update` each have the subcommand of their name.

They share `connection`. `archive_options` serves `prepare`.
"""

from kingbus.cli.command_line import CommandLine


def register(line: CommandLine) -> None:
    summary = "Set up a relay or automatic failover for a running primary, and change that site later."
    setup = line.add_group("setup", summary, before="ca")
    for name in ("prepare", "install", "apply", "update"):
        setup.add(f"kingbus.setup.commands.{name}", name)
    setup.list_in_help({"Run these in order": "prepare install apply", "Change the site": "update"})
    line.list_in_help({"Set up a site": "setup"}, before="run")
    line.installed_logins.append(_name_guard_files)


def _name_guard_files() -> tuple[str, str]:
    from kingbus.setup.folder.bundle import GUARD_CA, GUARD_TOKEN

    return GUARD_CA, GUARD_TOKEN
