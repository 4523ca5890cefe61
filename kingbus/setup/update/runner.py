"""Reads the running site, checks the wishes against it, and builds the new folder. Nothing is written.

The folder takes over what the operator has changed at the running nodes.

The servers' files of `my.cnf` lines are brought up to date. Such a file only grows. It may have been copied to its
server, where the lines that are in effect must stay.
"""

import itertools
import socket
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import closing
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding

from kingbus import __version__
from kingbus.base.api_types import AtRestData
from kingbus.base.gtid_texts import SWITCH_GTIDS_ON_HINT, describe_need_for_gtids
from kingbus.base.inputs.addresses import Address
from kingbus.base.security.authority import CA_COMMON_NAME_PREFIX
from kingbus.daemon.config import parse_text
from kingbus.failover.readiness.candidates import Disputed, list_candidate_warnings
from kingbus.failover.readiness.site_rules import is_run_by_provider
from kingbus.failover.shared.unlogged import read_hosts
from kingbus.mysql.servers.server import OperatorAccount
from kingbus.setup.folder import templates
from kingbus.setup.folder.bundle import NODE_CONFIG, RELAY_ONLY, Bundle
from kingbus.setup.folder.contents import format_config, format_reserve, parse_config
from kingbus.setup.folder.folder import Folder, begin_renewal, finish_renewal
from kingbus.setup.folder.site import PROXY_FILE, Changes, Node, SetupError, Site, next_revision
from kingbus.setup.install.machine import DISABLE_GUARD_COMMAND
from kingbus.setup.prepare import server_steps, settings
from kingbus.setup.prepare.server_steps import describe_after_step
from kingbus.setup.prepare.survey import Server
from kingbus.setup.prepare.topology import names_of
from kingbus.setup.running import checks, members, servers
from kingbus.setup.running.accounts import AccountState
from kingbus.setup.running.members import Member
from kingbus.setup.running.nodes import SiteNodes
from kingbus.setup.running.state import ClusterState, ServerState, SiteState, read_cluster, read_site
from kingbus.setup.running.steps import Action
from kingbus.setup.update.recovery import format_fetch_command
from kingbus.setup.update.wishes import Wishes, call_off_failover, revise


@dataclass(frozen=True, slots=True, kw_only=True)
class Updated:
    folder: Folder
    primary: str
    pending: Sequence[str]
    """What `apply` will do."""
    steps: Sequence[str]
    """What the operator does at the servers first."""
    is_ready: bool
    """Whether `apply` can do without those steps."""
    step: str
    """The `--until` that leaves the site at its present step, or "" for automatic failover."""
    proxies_come_first: bool
    """Whether a proxy needs the new file before `apply`."""
    due_proxies: str
    """Names the proxies that need the new file and a reload, if any do."""
    installs: Sequence[Node]
    notes: Sequence[str]


def settle(folder: Folder) -> Folder:
    """Return the folder as it is once `apply` has carried everything out."""
    settled = replace(folder, site=replace(folder.site, changes=Changes()))
    return finish_renewal(settled).regenerated() if folder.site.former else settled


class Update:
    """One run of `setup update`. `saved` is what the folder at `path` has now, unless it is lost."""

    def __init__(
        self, path: Path, saved: Folder | None, wishes: Wishes, nodes: SiteNodes, operator: OperatorAccount
    ) -> None:
        self._path, self._saved, self._wishes = path, saved, wishes
        self._nodes, self._operator = nodes, operator

    def build(self, given: Folder) -> Updated:
        """Build the new folder from the saved or a recovered one. This call blocks, and raises KingbusError."""
        cluster = read_cluster(given.site, self._nodes, may_change=True)
        if not cluster.source:
            raise SetupError("the site is not set up yet", hint="first run `kingbus setup apply`")
        before, notes = _without_void_changes(given, cluster)
        self._require_key(before, cluster)
        site = before.site
        if self._wishes.calls_off_failover:
            site = call_off_failover(site, cluster, began_as_relay=bool(before.relay_proxy))
        site = revise(site, cluster, self._wishes)
        state = read_site(site, self._nodes, self._operator, cluster)
        primary = checks.find_primary(site, state)
        if site.kind.has_guards and not before.site.kind.has_guards:
            self._require_way_to_failover(site, primary)
            # The operator may have moved this file away, which alone tells later that the site began as a relay.
            before = replace(before, relay_proxy=before.regenerated().relay_proxy)
        seeds = servers.select_seeds(site, state, primary)
        self._check_hosts(site, state, seeds)
        servers.require_retirable(site, state, seeds)
        node_steps = members.plan_members(site.changes, cluster.members, moves_replicas=not site.kind.has_one_server)
        joining = [each.address for each in node_steps if each.action is Action.JOIN]
        needs = [] if site.kind.has_one_server else list(list_needs(site, state, primary, seeds))
        folder = replace(
            before,
            site=_with_facts(site, state, primary, seeds),
            option_files={} if site.kind.has_one_server else build_option_files(before, site, needs),
        )
        folder, unknown = self._take_over(folder, cluster, primary)
        if unknown and (joining or given is not self._saved):
            raise SetupError(_describe_unknown(unknown), hint=_advise_machine_files(folder.site, cluster))
        if unknown:
            notes.append(
                f"{_describe_unknown(unknown)}. Before you add or replace a machine, "
                + _advise_machine_files(folder.site, cluster)
            )
        folder = self._finish(folder, cluster)
        files = {str(each): str(self._path / site.cnf_file(each)) for each in site.servers}
        is_going_on = bool(before.relay_proxy) and not cluster.is_armed
        if is_going_on and before.site.kind.has_guards:
            notes += _list_notes_on_going_on(site, cluster)
        new = [each for each in needs if is_going_on or each.server.address in site.changes.new_servers]
        surveys = [each.survey for each in state.servers]
        steps = list(server_steps.list_steps(new, files, surveys))
        if self._saved and cluster.is_armed:
            steps += list_steps_for_changed_files(self._saved, folder, self._path, surveys)
        apart = {primary.address, *seeds, *site.changes.retired_servers}
        able = {
            e.address for e in state.servers if servers.may_promote(e, cluster) and not servers.why_aside(e, cluster)
        }
        faults = {e.address: servers.why_no_replica(e) for e in state.servers if e.address in able - apart}
        notes += filter(None, faults.values())
        replicas = [address for address, fault in faults.items() if not fault]
        notes += list_candidate_warnings(
            self._operator, primary.address, replicas, relay_user=site.relay.name, disputed=Disputed.fetch(self._nodes)
        )
        concerns_all = folder.proxy != before.proxy and (folder.ca != before.ca or self._wishes.proxy_bind is not None)
        return Updated(
            folder=folder,
            primary=primary.address,
            pending=[*(each.text for each in node_steps), *_list_pending(folder.site, seeds)],
            steps=steps,
            is_ready=not any(each.required for each in new),
            step=_name_step(cluster) if before.site.kind.has_guards and not before.relay_proxy else "",
            proxies_come_first=any(checks.list_stranded_proxies(site, cluster)),
            due_proxies=checks.ALL_PROXIES if concerns_all else checks.name_due_proxies(site, cluster),
            installs=[e for e in site.nodes if e.name in joining or self._needs_bundle(e, folder, cluster)],
            notes=[*notes, *_list_notes(given.site, site, state)],
        )

    def _require_way_to_failover(self, site: Site, primary: ServerState) -> None:
        if site.login or is_run_by_provider(primary.survey.inspection):
            raise SetupError(f"{primary.address} is a managed server, whose provider alone can fail it over")
        if self._nodes.api.get_binlog_server_nodes().get("by_position"):
            raise SetupError(describe_need_for_gtids("automatic failover"), hint=SWITCH_GTIDS_ON_HINT)
        settings.assess(primary.survey, [])

    def _require_key(self, folder: Folder, cluster: ClusterState) -> None:
        key = self._nodes.api.get_cluster_key()["key_id"]
        if key not in folder.keys.key_ids:
            raise SetupError(
                "the folder is outdated: the cluster has another key now",
                hint=f"use the folder that has that key, or {_advise_machine_files(folder.site, cluster)}",
            )
        if folder.site.former and not (checks.is_current(folder.site, cluster) or self._wishes.new_secrets):
            raise SetupError(
                "this copy of the folder is outdated, and so are the new secrets that it has pending",
                hint="use the copy that was applied last, or add --new-secrets",
            )
        if key != folder.keys.key_id and not (folder.site.former or self._wishes.new_secrets):
            raise SetupError("a change of the cluster key was begun, and not finished", hint="add --new-secrets")

    def _check_hosts(self, site: Site, state: SiteState, seeds: Sequence[str]) -> None:
        for address in site.changes.new_servers:
            if address in state.silent and address in map(str, self._wishes.add) and address not in seeds:
                raise SetupError(state.silent[address], hint="check the host's name, and that its server runs")
        for host in self._wishes.add_nodes:
            try:
                socket.getaddrinfo(host, 0)
            except OSError, UnicodeError:
                raise SetupError(f"--add-node: this machine cannot resolve {host}", hint="check the name") from None
        cluster = state.cluster
        intact = {
            each.address
            for each in state.servers
            if (record := cluster.records.get(each.address)) and record.identity == each.facts.uuid
        }.difference(seeds)
        lost = {each.host.lower() for each in site.servers if str(each) not in intact}
        lost |= {each.host.lower() for each in site.nodes if each.name in site.changes.new_nodes}
        for host in self._wishes.replace:
            if host.lower() not in lost:
                raise SetupError(f"--replace: {host} is alive, and has its data", hint="check the host's name")
        for member in cluster.members.values() if self._wishes.new_secrets else ():
            if not (member.has_usual_addresses or member.name in site.changes.retired_members):
                raise SetupError(
                    f"no bundle can bring the new key to {member.name}, which has addresses of its own",
                    hint=f"add --remove {member.host}, and add that machine again afterwards",
                )
        if not site.nodes:
            raise SetupError("no node would be left", hint="to take kingbus out, see docs/operating/removal.md")

    def _take_over(self, folder: Folder, cluster: ClusterState, primary: ServerState) -> tuple[Folder, list[str]]:
        """Take over what the nodes tell. Also name what has changed, but only a machine has."""
        api, site = self._nodes.api, folder.site
        archive = found["target"] if (found := api.get_archive()) else ""
        at_rest = self._read_at_rest(site, cluster)
        bundles = {
            host: with_running_settings(each, cluster.members, archive, at_rest)
            for host, each in folder.bundles.items()
        }
        encrypts = bool(found and found.get("is_encrypted"))
        fitting = {
            host: each
            for host, each in bundles.items()
            if has_archive(each, archive) and encrypts_archive(each) >= encrypts
        }
        unknown = [] if fitting else ["the nodes' archive or its encryption"]
        if cluster.is_armed and not (site.former or self._wishes.new_secrets) and self._has_old_logins(site, primary):
            unknown.append("the guards' passwords")
        ca = folder.ca if site.former else merge_authorities(folder.ca, api.get_authority()["certificate"])
        return replace(folder, bundles=fitting or bundles, ca=ca), unknown

    def _read_at_rest(self, site: Site, cluster: ClusterState) -> list[AtRestData]:
        running = [each for each in site.nodes if each.name in cluster.members and cluster.members[each.name].is_up]
        clients = [self._nodes.api, *(self._nodes.client(e) for e in running if e.name not in site.changes.new_nodes)]
        return [found for each in clients if (found := each.get_status().get("at_rest"))]

    def _has_old_logins(self, site: Site, primary: ServerState) -> bool:
        if not self._nodes.accepts(site.guard_admin.token):
            return True
        with closing(self._operator.create_server_connection(primary.address)) as server:
            # An account that is limited to the guards' machines refuses any password from here.
            return primary.guard_account is AccountState.FOREIGN and "%" in read_hosts(server, site.guard.name)

    def _finish(self, folder: Folder, cluster: ClusterState) -> Folder:
        """Generate the files, and give the folder a new revision if it has changed."""
        if bind := self._wishes.proxy_bind:
            name = "proxy" if folder.site.kind.proxy_file == PROXY_FILE else "relay_proxy"
            changed: dict[str, Any] = {name: templates.with_proxy_bind(getattr(folder.regenerated(), name), bind)}
            folder = replace(folder, **changed)
        if self._wishes.new_secrets:
            folder = begin_renewal(folder, key_in_use=self._nodes.api.get_cluster_key()["key_id"] or "")
        elif not folder.site.former:
            # A machine keeps earlier keys for its own data. A blank node would try to join with one.
            folder = replace(folder, keys=replace(folder.keys, decrypt_only_keys=()))
        folder = folder.regenerated()
        if folder == self._saved and checks.is_current(folder.site, cluster):
            return folder
        recorded = cluster.recorded.revision
        return replace(
            folder, site=replace(folder.site, revision=next_revision(folder.site.revision, recorded), based_on=recorded)
        )

    def _needs_bundle(self, node: Node, folder: Folder, cluster: ClusterState) -> bool:
        """Tell whether a running machine lacks more than the list of members, which it reads only when it is empty."""
        member, before = cluster.members.get(node.name), self._saved.bundles.get(node.host) if self._saved else None
        if member is None or not member.is_up:
            return False
        files = folder.bundles[node.host].files
        names = {RELAY_ONLY, *files} - {NODE_CONFIG}
        has_changed = before is not None and any(before.files.get(e) != files.get(e) for e in names)
        is_other_release = member.version.partition("+")[0] != __version__.partition("+")[0]
        return has_changed or bool(folder.site.former) or is_other_release


def _name_step(cluster: ClusterState) -> str:
    return "relay" if not cluster.acknowledges else "" if cluster.is_armed else "semi-sync"


def _list_notes_on_going_on(site: Site, cluster: ClusterState) -> Iterator[str]:
    """Say what is left to do if the way from a relay to automatic failover was called off, or leads nowhere."""
    if site.kind.has_guards:
        if len(site.servers) < 2:
            yield "automatic failover needs a replica. Name one with --add, or call it off with --until relay"
        return
    yield f"automatic failover is called off. If a machine got a guard meanwhile, run `{DISABLE_GUARD_COMMAND}` as root"
    if cluster.acknowledges:
        yield "commits wait for the relay. To end that, take step 1 of docs/operating/removal.md"


def _without_void_changes(folder: Folder, cluster: ClusterState) -> tuple[Folder, list[str]]:
    site = folder.site
    if checks.is_applied(site, cluster):
        return settle(folder), []
    if checks.is_current(site, cluster) or not site.changes:
        return folder, []
    note = "another copy of the folder was applied meanwhile, so the changes that this one had pending are dropped"
    servers_left = tuple(each for each in site.servers if str(each) not in site.changes.new_servers)
    return replace(folder, site=replace(site, servers=servers_left, changes=Changes())), [note]


def _with_facts(site: Site, state: SiteState, primary: ServerState, seeds: Sequence[str]) -> Site:
    folders = {e.address: e.survey.variables["datadir"].rstrip("/") for e in state.servers if e.address in seeds}
    changes = replace(site.changes, data_dirs={**site.changes.data_dirs, **folders})
    return replace(site, flavor=primary.facts.dialect.flavor, changes=changes)


def _describe_unknown(unknown: Sequence[str]) -> str:
    return f"the bundles would be outdated, because these were changed at the machines: {'; '.join(unknown)}"


def _advise_machine_files(site: Site, cluster: ClusterState) -> str:
    host = min(
        cluster.members.values(), key=lambda each: (not each.is_up, not each.has_usual_addresses, each.name)
    ).host
    fetch = format_fetch_command(host, has_guard=site.kind.has_guards)
    return f"run `{fetch}`, and repeat this command with --from-machine {host}.tar"


def _list_pending(site: Site, seeds: Sequence[str]) -> Iterator[str]:
    for address in site.changes.new_servers:
        yield f"copy the data to the empty server {address}" if address in seeds else f"attach the server {address}"
    yield from (f"retire the server {address}, which keeps its data" for address in site.changes.retired_servers)
    if site.former:
        yield "replace all passwords and the cluster key"


def _list_notes(before: Site, site: Site, state: SiteState) -> Iterator[str]:
    changes, cluster = site.changes, state.cluster
    if before.servers:
        had, has = ({*map(str, each.servers), *(f"the node {e.name}" for e in each.nodes)} for each in (before, site))
        asked = {*changes.new_servers, *changes.retired_servers}
        asked |= {f"the node {name}" for name in (*changes.new_nodes, *changes.retired_members)}
        yield from (
            f"{each} {'is' if each in has else 'is not'} part of the running site, and the folder now says so"
            for each in sorted((had ^ has) - asked)
        )
    for address, error in state.silent.items():
        if address in changes.new_servers:
            yield f"{error}. Start that server, and repeat this command to learn which settings it lacks"
        elif address not in changes.retired_servers:
            yield f"{address} does not answer, and stays in the site"
    for each in cluster.members.values():
        if each.name in changes.retired_members:
            continue
        if not each.has_usual_addresses:
            yield f"the member {each.name} has addresses of its own, so it gets no bundle, and is not in haproxy.cfg"
        elif not each.is_up and each.name not in changes.new_nodes:
            yield f"the node {each.name} is down. If its machine is lost, give --replace or --remove {each.host}"
    if len(site.nodes) < 3:
        waiting = "commits" if site.kind.has_guards else "readers"
        yield f"with fewer than three nodes, {waiting} wait while a voter is down; add a machine"


def merge_authorities(kept: str, running: str) -> str:
    """Replace the cluster's authorities in `kept`, if they have changed. The operator's own ones stay."""
    before, now = (x509.load_pem_x509_certificates(each.encode()) if each else [] for each in (kept, running))
    now += [each for each in before if CA_COMMON_NAME_PREFIX not in each.subject.rfc4514_string()]
    # Each node signs its own copy, and the subject has the key's fingerprint.
    if {each.subject for each in before} == {each.subject for each in now}:
        return kept
    return "".join(each.public_bytes(Encoding.PEM).decode() for each in now)


def with_running_settings(
    bundle: Bundle, members: Mapping[str, Member], archive: str, at_rest: Iterable[AtRestData] = ()
) -> Bundle:
    """Give a bundle its node's present reserve, and the cluster's `archive` unless that needs secrets.

    It also encrypts and compresses its log if any of the members does, whose settings are `at_rest`.
    """
    text = bundle.files[NODE_CONFIG].decode(errors="replace")
    config, keys = parse_text(text), parse_config(text)
    reserve = members[config.name].reserve if config.name in members else 0
    if reserve and format_reserve(reserve) != format_reserve(config.reserve_data_size):
        keys["reserve-data-size"] = format_reserve(reserve)
    if (
        archive.startswith("/")
        and not has_archive(bundle, archive)
        and (not config.archive or config.archive.location.directory)
    ):
        keys["archive"] = (keys.get("archive") or {}) | {"to": archive}
    for running in at_rest:
        for name, value in (("encrypt", running["encrypt"]), ("compress", running["compress"])):
            if value != "none":
                keys["at-rest"] = (keys.get("at-rest") or {}) | {name: value}
    if keys == parse_config(text):
        return bundle
    files = {**bundle.files, NODE_CONFIG: format_config(keys).encode()}
    return replace(bundle, files=files, revision=next_revision(bundle.revision))


def has_archive(bundle: Bundle, archive: str) -> bool:
    """Tell whether a bundle's node would use this archive, or none if it is ""."""
    own = parse_text(bundle.files[NODE_CONFIG].decode(errors="replace")).archive
    return (own.to if own else "").rstrip("/") == archive.rstrip("/")


def encrypts_archive(bundle: Bundle) -> bool:
    archive = parse_text(bundle.files[NODE_CONFIG].decode(errors="replace")).archive
    return archive is not None and archive.encrypt is not None


def list_needs(site: Site, state: SiteState, primary: ServerState, seeds: Collection[str]) -> Iterator[settings.Needs]:
    ours, given = state.cluster.names | names_of([each.survey for each in state.servers]), set[int]()
    for server in state.servers:
        if server.address in seeds:
            taken, number = servers.find_taken_ids(server, state), server.facts.server_id
            if number in taken:
                # Above the others if possible, because lower ones may be those of retired servers.
                first = max(each for each in taken if each < 1 << 30)
                number = next(each for each in itertools.count(first) if each not in taken | given)
                given.add(number)
            yield settings.assess_empty(server.survey, primary.survey, server_id=number)
        elif Address.parse(server.address) in site.servers:
            yield settings.assess_server(server.survey, primary.survey, ours)


def build_option_files(before: Folder, site: Site, found: Sequence[settings.Needs]) -> dict[str, str]:
    files = {
        site.cnf_file(server, after=after): before.option_files.get(before.site.cnf_file(server, after=after), "")
        for server in site.servers
        if server in before.site.servers
        for after in (False, True)
    }
    for needs in found:
        for after, lacked, text in ((False, needs.before, needs.before_cnf()), (True, needs.after, needs.after_cnf())):
            if lacked:
                name = site.cnf_file(Address.parse(needs.server.address), after=after)
                files[name] = merge_option_file(files.get(name, ""), text)
    return {name: text for name, text in files.items() if text}


def list_steps_for_changed_files(before: Folder, now: Folder, path: Path, site: Sequence[Server]) -> Iterator[str]:
    """Say how the servers that are in use get new lines for their next start."""
    for server in site:
        name = now.site.cnf_file(Address.parse(server.address), after=True)
        has_changed = now.option_files.get(name) not in {None, before.option_files.get(name)}
        if has_changed and server.address not in now.site.changes.new_servers:
            yield describe_after_step(server, str(path / name), site)


def merge_option_file(kept: str, wanted: str) -> str:
    """Add the options of `wanted` that `kept` lacks, each after its comment."""
    if not kept:
        return wanted
    lines, comment = kept.splitlines(), []
    for line in wanted.splitlines():
        if line.startswith("#"):
            comment = [line]
        elif line and line not in lines:
            name = line.partition("=")[0].strip()
            lines = [*(each for each in lines if each.partition("=")[0].strip() != name), *comment, line]
            comment = []
    return "".join(f"{line}\n" for line in lines)
