"""Says which commands exist, which module defines each, and how `--help` lists them. It imports no command.

`CommandLine` begins with the relay's own commands, and each feature's `register` adds to it.
"""

from collections.abc import Callable, Iterable, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Protocol

if TYPE_CHECKING:
    from kingbus.admin.api.client import AdminClient
    from kingbus.admin.health.report import ClusterHealthReport
    from kingbus.base.api_types import ArchiveData
    from kingbus.base.errors import ConfigProblem
    from kingbus.daemon.config import Config
    from kingbus.daemon.config.credentials import Credentials
    from kingbus.mysql.servers.server import OperatorAccount


class Group:
    """`kingbus` itself, or a group of commands such as `kingbus source`. Several names are separated by spaces."""

    def __init__(self, summary: str) -> None:
        self.summary = summary
        self.members: dict[str, Group | tuple[str, str]] = {}
        """The subgroups, and each command's module and function, in the order of the command reference in the docs."""
        self.headings: dict[str, str] = {}
        """The heading of each member in `--help`, in the order of that listing."""
        self.common_options: dict[str, str] = {}
        """The most used options of each command that has many. `--help` lists them first, in this order."""

    def add(self, module: str, names: str, *, before: str = "") -> None:
        """Add commands of `module`. Each is the function of its name, or is written as NAME:FUNCTION."""
        pairs = (each.partition(":") for each in names.split())
        added = {name: (module, function or name.replace("-", "_")) for name, _, function in pairs}
        self.members = _insert(self.members, added, before)

    def add_group(self, name: str, summary: str, *, before: str = "") -> Group:
        group = Group(summary)
        self.members = _insert(self.members, {name: group}, before)
        return group

    def group(self, name: str) -> Group:
        found = self.members[name]
        assert isinstance(found, Group)
        return found

    def list_in_help(self, names_by_heading: Mapping[str, str], *, before: str = "") -> None:
        """List members under these headings. A heading stands where its first member does."""
        added = {name: heading for heading, names in names_by_heading.items() for name in names.split()}
        self.headings = _insert(self.headings, added, before)


def _insert[T](known: Mapping[str, T], added: Mapping[str, T], before: str) -> dict[str, T]:
    """Put `added` in front of the key `before`, or at the end if there is no such key."""
    assert known.keys().isdisjoint(added), "a name is registered twice"
    items = list(known.items())
    place = list(known).index(before) if before in known else len(items)
    return dict([*items[:place], *added.items(), *items[place:]])


class ServerExamination(Protocol):
    """What `kingbus doctor --as` finds out by logging in to the database servers."""

    def report_crashes(self, report: ClusterHealthReport) -> bool:
        """Tell the cluster which restarted servers have crashed. Return whether `report` is outdated by that."""

    def assess(self, report: ClusterHealthReport | None, *, outage: str) -> None:
        """Check the servers. `report` is None if no node answered, and `outage` says why the cluster is down."""

    @property
    def has_blocking_problems(self) -> bool: ...

    @property
    def has_advice(self) -> bool: ...

    def as_json(self) -> dict[str, object]: ...

    def show(self) -> None: ...


class CommandLine(Group):
    """All commands, and what the features add to the relay's commands. Those functions import what they need late."""

    def __init__(self) -> None:
        super().__init__("A MySQL binlog relay cluster.")
        self.fetch_archive_status: Callable[[AdminClient], ArchiveData | None] = lambda _: None
        """Fills in the archive's part of the report that `kingbus status` and `kingbus doctor` judge."""
        self.status_tables: list[Callable[[ClusterHealthReport, bool], None]] = []
        """Each prints a table of `kingbus status` after that of the replicas. The flag is set for the brief form."""
        self.examine_servers: Callable[[str, Path | None, OperatorAccount], ServerExamination] | None = None
        """Begins the work of `kingbus doctor --as`, from --admin, --token-file and that login."""
        self.config_problems: list[Callable[[Config, list[ConfigProblem]], Iterable[ConfigProblem]]] = []
        """Each finds problems for `kingbus config check`. It gets those of the secret files, so as to repeat none."""
        self.config_warnings: list[Callable[[Config, Credentials], Iterable[str]]] = []
        self.installed_logins: list[Callable[[], tuple[str, str]]] = []
        """Each names a CA file and a token file below the root, with which root may reach this machine's cluster."""
        _add_node_commands(self)
        _add_cluster_commands(self)
        _add_binlog_commands(self)


def _add_node_commands(line: Group) -> None:
    line.add("kingbus.cli.run", "run")
    line.add("kingbus.cli.join", "join leave")
    line.add("kingbus.cli.status", "status")
    line.add("kingbus.cli.doctor.command", "doctor")
    line.add("kingbus.cli.login", "login logout")
    line.add("kingbus.cli.events", "audit events")
    line.common_options["run"] = "--config --source --data-dir --server-user --listen"
    line.list_in_help(
        {
            "See what is going on": "status doctor events audit",
            "Start a node and connect to it": "run join config login logout",
            "Manage databases and failover": "source",
            "Serve replicas": "server replica channel",
            "Find, keep and recover data": "binlog",
            "Maintain the relay cluster": "member leave token cluster storage",
            "Control access": "user ca key",
        }
    )


def _add_cluster_commands(line: Group) -> None:
    ca = line.add_group("ca", "The cluster's certificate authority.")
    ca.add("kingbus.cli.ca", "show rotate:rotate_authority issue issued revoke revoked")
    ca.list_in_help({"Inspect the certificates": "show issued revoked"})
    ca.list_in_help({"Grant or end a client's access": "issue revoke", "Renew the members' certificates": "rotate"})

    config = line.add_group("config", "Check a configuration file, or reload password files.")
    config.add("kingbus.cli.config.commands", "reload check")
    config.list_in_help({"Check or apply a configuration": "check reload"})

    cluster = line.add_group("cluster", "Compare the nodes' data, or see which node can be stopped.")
    cluster.add("kingbus.cli.cluster.scrub", "scrub")
    cluster.add("kingbus.cli.cluster.stopping", "upgrade-check await-stop")
    cluster.list_in_help({"Check all nodes": "scrub upgrade-check", "Stop nodes in turn": "await-stop"})

    member = line.add_group("member", "List, add, replace or remove the members of the cluster.")
    member.add("kingbus.cli.member", "list:list_members add promote update remove keep replace transfer-leader")
    member.list_in_help({"Inspect the members": "list", "Replace or move a node": "replace transfer-leader update"})
    member.list_in_help({"Grow or shrink the cluster": "add promote remove keep"})

    token = line.add_group("token", "Tokens with which nodes join the cluster.")
    token.add("kingbus.cli.token", "create list:list_tokens revoke")
    token.list_in_help({"Let nodes join": "create list revoke"})

    key = line.add_group("key", "Rotate the cluster key, which encrypts the stored passwords.")
    key.add("kingbus.cli.ca", "rotate:rotate_key")
    key.list_in_help({"Renew the key": "rotate"})

    channel = line.add_group("channel", "Channels, each with its own source and binlog files.")
    channel.add("kingbus.cli.channel", "add list:list_channels bind remove")
    channel.list_in_help({"Inspect the channels": "list", "Relay several sources": "add bind remove"})

    user = line.add_group("user", "Accounts for the API, the command line and the SQL prompt.")
    user.add("kingbus.cli.user", "create set:change list:list_users drop")
    user.list_in_help({"Inspect the accounts": "list", "Grant or end access": "create set drop"})
    user.common_options = {"create": "--role --host --password-file", "set": "--role --new-password --password-file"}


def _add_binlog_commands(line: Group) -> None:
    source = line.add_group(
        "source", "Set the source, protect it with semi-sync and guards, or promote a replica (failover)."
    )
    source.add("kingbus.cli.source.commands", "set:set_source password:change_password start stop")
    source.add("kingbus.cli.source.commands", "accept-gap forget clear-incident status check")
    source.list_in_help({"Inspect the source": "status check", "Pull from a source": "set start stop password"})
    source.list_in_help({"Change the primary": "forget", "Continue after a loss of data": "accept-gap clear-incident"})
    source.common_options["set"] = "--addr --user --password-file --start-from --tls --tls-ca"
    source.common_options["check"] = "--password-file --tls --tls-ca"

    server = line.add_group("server", "Start, stop or check the listener that replicas connect to.")
    server.add("kingbus.cli.server.commands", "start stop status check")
    server.list_in_help({"Inspect the listeners": "status check", "Start or stop serving": "start stop"})
    server.common_options["check"] = "--user --password-file"

    replica = line.add_group("replica", "Attach a replica to the relay, or forget one.")
    replica.add("kingbus.cli.replica", "sql forget")
    replica.list_in_help({"Attach or give up a replica": "sql forget"})

    binlog = line.add_group("binlog", "List, search, export or purge the binlog files.")
    binlog.add("kingbus.cli.binlog.commands", "list:list_files purge events export")
    binlog.list_in_help({"Look into the log": "list events", "Copy or delete files": "export purge"})
    binlog.common_options["export"] = "--to --from --until"

    storage = line.add_group("storage", "Verify, repair or restore a stopped node's data.")
    storage.add("kingbus.cli.storage.commands", "verify repair recover")
    storage.list_in_help({"Check or repair one node": "verify repair", "Rebuild a lost cluster": "recover"})
