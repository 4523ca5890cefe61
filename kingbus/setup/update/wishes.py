"""Works out a folder's machines and pending changes. The running site comes first, and then the options. No I/O."""

from collections.abc import Sequence
from dataclasses import dataclass, replace

from kingbus.base.inputs.addresses import Address
from kingbus.setup.folder.site import (
    GUARDED,
    RELAY_ONLY,
    Changes,
    Node,
    SetupError,
    Site,
    check_places,
    is_plain_host,
    name_node,
)
from kingbus.setup.running.state import ClusterState


@dataclass(frozen=True, slots=True, kw_only=True)
class Wishes:
    add: Sequence[Address] = ()
    add_nodes: Sequence[str] = ()
    replace: Sequence[str] = ()
    remove_machines: Sequence[str] = ()
    remove_servers: Sequence[Address] = ()
    new_secrets: bool = False
    proxy_bind: Address | None = None
    wants_failover: bool = False
    calls_off_failover: bool = False


def call_off_failover(site: Site, cluster: ClusterState, *, began_as_relay: bool) -> Site:
    """Return the site as it was before `--until failover`: without the servers that came with it, and their nodes."""
    if site.kind == RELAY_ONLY:
        return site
    if cluster.is_armed:
        raise SetupError(
            "--until relay: `setup apply` has set up automatic failover, so it is too late to call that off",
            hint="to do without guards and semi-sync, take step 1 of docs/operating/removal.md",
        )
    if not began_as_relay:
        raise SetupError(
            "--until relay: this folder was prepared for automatic failover, so there is no change to call off",
            hint="leave the option out. `kingbus setup apply --until relay` goes no further than the relay",
        )
    pending = site.changes
    hosts = {Address.parse(each).host for each in pending.new_servers}
    dropped = {each.name for each in site.nodes if each.host in hosts}.difference(cluster.members)
    new_nodes = tuple(each for each in pending.new_nodes if each not in dropped)
    changes = replace(pending, new_servers=(), data_dirs={}, retired_servers=(), new_nodes=new_nodes)
    return replace(site, kind=RELAY_ONLY, changes=changes)


def revise(site: Site, cluster: ClusterState, wishes: Wishes) -> Site:
    """Return the site as it is to become. Raises SetupError for a machine that it does not have."""
    if site.kind == RELAY_ONLY:
        if cluster.is_armed and not wishes.wants_failover:
            raise SetupError(
                "the folder is that of a site that is only a relay, but the cluster has automatic failover now",
                hint="use the copy of the folder that was applied last, or add --until failover",
            )
        if wishes.add and not wishes.wants_failover:
            raise SetupError(
                "--add: this site is only a relay, and looks after no server but its source",
                hint="for a node, give --add-node. For automatic failover, add --until failover",
            )
        site = replace(
            site, servers=(Address.parse(cluster.source),), kind=GUARDED if wishes.wants_failover else site.kind
        )
        if cluster.relay_user == site.relay.name:
            site = replace(site, login=cluster.login, aws_region=cluster.aws_region)
    if site.kind.has_one_server:
        cluster = replace(cluster, approved=[cluster.source])
    draft = _Draft(site, cluster)
    for host in wishes.remove_machines:
        draft.remove_machine(draft.spell(host))
    for host in wishes.replace:
        draft.replace_machine(draft.spell(host))
    for server in wishes.remove_servers:
        draft.remove_server(replace(server, host=draft.spell(server.host)))
    for server in wishes.add:
        draft.add_server(replace(server, host=draft.spell(server.host)))
        if draft.shares_machines:
            draft.add_node(draft.spell(server.host))
    for host in wishes.add_nodes:
        draft.add_node(draft.spell(host))
    return draft.finish()


class _Draft:
    """What runs, and what is pending. A wish can be repeated, and the opposite wish calls a pending one off."""

    def __init__(self, site: Site, cluster: ClusterState) -> None:
        self._site, self._cluster, pending = site, cluster, site.changes
        listed = [e for e in map(str, site.servers) if e in cluster.records or not cluster.is_finished]
        running = map(Address.parse, dict.fromkeys([*listed, *cluster.approved]))
        self._servers = [each for each in running if is_plain_host(each.host)]
        self._new_servers = list(map(Address.parse, pending.new_servers))
        self._retired_servers = [each for each in self._servers if str(each) in pending.retired_servers]
        self._new_nodes = [each for each in site.nodes if each.name in pending.new_nodes]
        self._lost, self._retired = dict(pending.lost_members), dict(pending.retired_members)
        self._members = sorted(cluster.members.values(), key=lambda each: each.name)
        self._known_servers = list(dict.fromkeys([*site.servers, *self._servers]))
        node_hosts = {each.host for each in site.nodes} | {each.host for each in self._members}
        server_hosts = {each.host for each in self._known_servers}
        self._hosts = sorted(node_hosts | server_hosts)
        self.shares_machines = not node_hosts.isdisjoint(server_hosts)

    def spell(self, host: str) -> str:
        """Spell a host as the site does."""
        return next((each for each in self._hosts if each.lower() == host.lower()), host)

    def add_server(self, server: Address) -> None:
        self._retired_servers = [each for each in self._retired_servers if each != server]
        if server not in self._servers:
            self._new_servers.append(server)

    def add_node(self, host: str) -> None:
        present = [each for each in self._members if each.host == host]
        for member in present:
            self._retired.pop(member.name, None)
        if not present and all(each.host != host for each in self._new_nodes):
            taken = {*self._cluster.members, *(each.name for each in self._new_nodes)}
            self._new_nodes.append(name_node(host, taken))

    def replace_machine(self, host: str) -> None:
        self._require_machine("--replace", host)
        for server in (each for each in self._known_servers if each.host == host):
            self.add_server(server)
            self._new_servers.append(server)
        present = [each for each in self._members if each.host == host]
        if present or any(each.host == host for each in self._site.nodes):
            self.add_node(host)
        for member in (each for each in present if not each.is_up):
            if not member.has_usual_addresses:
                raise SetupError(
                    f"the member {member.name} was made by hand, and has other addresses than a bundle gives",
                    hint=f"retire it with --remove {host}, and add the machine once that is applied",
                )
            self._lost[member.name] = member.id
            self._new_nodes.append(Node(name=member.name, host=host))

    def remove_server(self, server: Address) -> None:
        if server not in self._known_servers:
            raise SetupError(
                f"--remove: {server} is no server of this site", hint=f"it has {', '.join(map(str, self._servers))}"
            )
        self._new_servers = [each for each in self._new_servers if each != server]
        if server in self._servers:
            self._retired_servers.append(server)

    def remove_machine(self, host: str) -> None:
        self._require_machine("--remove", host)
        for server in (each for each in self._known_servers if each.host == host):
            self.remove_server(server)
        self._new_nodes = [each for each in self._new_nodes if each.host != host]
        self._retired |= {each.name: each.id for each in self._members if each.host == host}

    def finish(self) -> Site:
        site = self._site
        nodes = [
            Node(name=each.name, host=each.host)
            for each in self._members
            if each.has_usual_addresses and self._retired.get(each.name) != each.id
        ]
        nodes += self._new_nodes
        servers = [each for each in (*self._servers, *self._new_servers) if each not in self._retired_servers]
        new_servers = tuple(dict.fromkeys(map(str, self._new_servers)))
        new_nodes = tuple(dict.fromkeys(each.name for each in self._new_nodes))
        if new_nodes or new_servers:
            check_places(servers, nodes, hint="name another machine")
        return replace(
            site,
            # In the folder's order, so that no file changes without need.
            servers=tuple(dict.fromkeys([*filter(servers.__contains__, site.servers), *servers])),
            nodes=tuple(dict.fromkeys([*filter(nodes.__contains__, site.nodes), *nodes])),
            changes=Changes(
                new_servers=new_servers,
                data_dirs={key: each for key, each in site.changes.data_dirs.items() if key in new_servers},
                retired_servers=tuple(sorted(set(map(str, self._retired_servers)))),
                new_nodes=new_nodes,
                lost_members={name: each for name, each in self._lost.items() if name in new_nodes},
                retired_members=self._retired,
            ),
        )

    def _require_machine(self, option: str, host: str) -> None:
        if host not in self._hosts:
            raise SetupError(f"{option}: {host} is no machine of this site", hint=f"it has {', '.join(self._hosts)}")
