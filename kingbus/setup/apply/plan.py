"""Plans the changes that a site still needs, from its present state alone. No I/O.

That includes what happens to the replicas' users at the relay when servers leave, or share a login. The plan of a
relay-only site leaves every server alone but the source.
"""

from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from enum import Enum, auto
from typing import Final

from kingbus.failover.fitness import channel_connects_to
from kingbus.failover.placement.move import find_move_obstacle, plan_moves
from kingbus.failover.readiness.shortfalls import CheckedFeature
from kingbus.failover.shared.observations import is_temporary_kingbus_channel
from kingbus.failover.shared.relay_users import (
    REPLICA_USER_PREFIX,
    Holder,
    is_borrowed,
    judge_departure,
    list_unclaimed,
)
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.servers.facts import DatabaseServerFacts
from kingbus.mysql.servers.semi_sync import LOSSLESS_SEMI_SYNC_SETTINGS
from kingbus.relay.state.instances import ROLE_SEEDING
from kingbus.setup.folder.site import SNAPSHOT_USER, SetupError, Site
from kingbus.setup.install.machine import DISABLE_COMMAND, DISABLE_NODE_COMMAND
from kingbus.setup.prepare import settings
from kingbus.setup.prepare.start import Start
from kingbus.setup.prepare.topology import names_of
from kingbus.setup.running import checks, logged_accounts, servers
from kingbus.setup.running.accounts import AccountState
from kingbus.setup.running.members import Member, plan_members, select_leaving
from kingbus.setup.running.nodes import NotYetError
from kingbus.setup.running.state import ClusterState, ServerState, SiteState
from kingbus.setup.running.steps import Action, Step

LAG_SECONDS_MAX: Final = 5
"""A replica with more lag is not expected to reach the primary's present position soon."""
_RISKS: Final = {
    Action.RETIRE_NODE: "a removed node's data directory cannot be used again",
    Action.SEED: "the copy puts load on a replica, or on the primary if no replica is fit. The empty server is "
    "restarted, and gets their accounts in place of its own",
    Action.RELAY_ACCOUNT: "the new accounts accept their generated passwords from any host",
    Action.ACKNOWLEDGE: "once its semi-sync replicas have moved, the primary's commits wait for a "
    "majority of the nodes",
    Action.MOVE: "each replica stops receiving for a moment. It becomes read-only, and a "
    "candidate's scheduled events are disabled",
    Action.SEMI_SYNC: "each commit then waits for a majority of the nodes, and hangs without one. "
    "The way out: kingbus source semi-sync off HOST:PORT --as USER",
    Action.ARM: "the guards then replace a dead primary on their own, and applications find the "
    "new one only through a proxy",
}


class Trial(Enum):
    """The earliest moment at which a replica can try its login at the nodes without harm."""

    AT_ONCE = auto()
    CONFIRMED = auto()
    """The trial pauses its receiver, which a dry run must not do."""
    PULLING = auto()
    """Commits need its acknowledgements, or the trial needs its only channel."""


_TRIAL_NOTES: Final = {
    Trial.CONFIRMED: "just before the first change",
    Trial.PULLING: "once the relay pulls, before any replica is moved",
}


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    primary: str
    steps: Sequence[Step]
    unlisted: Collection[Action]
    """What is performed even without a step: the waits, and the spreading that other steps can call for."""
    candidates: frozenset[str] = frozenset()
    behind: Sequence[GtidSet] = ()
    """What the replicas have that will not reach the primary's present position soon."""
    start: Start = field(default_factory=Start)
    """Where a relay that has never pulled begins."""
    notes: Sequence[str]
    trials: Mapping[Trial, Sequence[str]] = field(default_factory=lambda: dict.fromkeys(Trial, ()))
    reminders: Sequence[str]
    """What the operator must do afterwards. The servers no longer show the need by then."""

    @property
    def risks(self) -> list[str]:
        return [text for action, text in _RISKS.items() if self.addresses(action)]

    def of(self, turn: Action) -> list[Step]:
        steps = [step for step in self.steps if step.action.turn is turn]
        return [Step(turn, "", "")] if turn in self.unlisted and not steps else steps

    def addresses(self, action: Action) -> list[str]:
        return [step.address for step in self.steps if step.action is action]


def make_plan(site: Site, state: SiteState, goal: CheckedFeature, no_promote: Collection[str] = ()) -> Plan:
    """Plan the way to `goal`, or raise KingbusError if the site could not get there."""
    checks.require_no_return(site, state)
    cluster, primary = state.cluster, checks.find_primary(site, state)
    seeds = servers.select_seeds(site, state, primary)
    servers.require_retirable(site, state, seeds, no_promote)
    growth = _plan_growth(site, state, seeds, goal)
    apart = {*seeds, *site.changes.retired_servers}
    others = [each for each in state.servers if each is not primary and each.address not in apart]
    if unknown := set(no_promote) - {each.address for each in state.servers} - set(state.silent):
        raise SetupError(f"--no-promote: {min(unknown)} is no server of this site")
    aside = {each.address: why for each in others if (why := servers.why_aside(each, cluster))}
    replicas = [each for each in others if each.address not in aside]
    candidates = frozenset(
        each.address for each in replicas if each.address not in no_promote and servers.may_promote(each, cluster)
    )
    notes = [*cluster.faults, *aside.values()]
    notes += [f"left out, because it does not answer: {why}" for e, why in state.silent.items() if e not in apart]
    notes += [f"{e} has left the site, so {checks.UPDATE_ADVICE}" for e in checks.list_withdrawn(site, cluster)]
    if cluster.closed_ports:
        notes.append(
            f"this machine cannot connect to {', '.join(cluster.closed_ports)}. The servers need "
            "port 3390 of every node, and the proxy needs port 2728"
        )
    steps = list(_list_steps(site, cluster, goal, primary, replicas, candidates=candidates))
    moved = [
        each for each in replicas if any((step.action, step.address) == (Action.MOVE, each.address) for step in steps)
    ]
    trials = _schedule_trials(primary, moved, cluster)
    notes += [
        f"whether {', '.join(trials[when])} can reach the nodes is unknown. That test pauses "
        f"replication, so it runs {text}"
        for when, text in _TRIAL_NOTES.items()
        if trials[when]
    ]
    if plain := [each.address for each in moved if each.facts.links and not any(e.tls for e in each.facts.links)]:
        notes.append(
            f"these replicas keep their settings, and so go on replicating without TLS: {', '.join(plain)}. "
            "docs/operating/security.md says how to change that"
        )
    logins, last = plan_logins(site, state, seeds), _list_last_steps(site, state, replicas)
    every = sorted([*growth, *logins.steps, *steps, *last], key=lambda e: e.action.turn.value)
    unlisted = {Action.AWAIT_CANDIDATES} if goal is CheckedFeature.FAILOVER else set()
    plan = Plan(
        primary=primary.address,
        steps=every,
        unlisted={Action.AWAIT_PULL, *unlisted, *([Action.SPREAD] if every or site.changes or site.former else [])},
        trials=trials,
        reminders=[*_list_reminders(moved), *list_node_reminders(site, cluster), *logins.notes],
        candidates=candidates,
        behind=_list_behind(replicas),
        notes=notes,
    )
    if any(map(plan.addresses, (Action.PULL, Action.MOVE, Action.SEMI_SYNC, Action.ARM))):
        checks.require_nodes(cluster)
    checks.require_own_archive(cluster)
    for each in (primary, *replicas):
        checks.require_accounts(site, each, cluster, goal)
        checks.require_copyable_accounts(each, primary)
    _require_movable(site, cluster, replicas)
    if steps:
        checks.require_primary(site, primary, goal)
    latest = replace(primary.survey, gtids=state.later_gtids[primary.address])
    for each in replicas:
        # In a finished site, one candidate's fault must not keep the operator from adding another.
        if steps and each.address in candidates and (each in moved or not cluster.is_armed):
            checks.require_candidate(site, each, latest, goal, state.login)
    for each in moved:
        checks.require_replica(each)
        if not cluster.source:
            checks.require_binlogs(each, primary.survey)
    if plan.addresses(Action.SEMI_SYNC):
        checks.require_semi_sync_replicas_listed(primary, moved, cluster)
    if goal is CheckedFeature.FAILOVER and not (candidates or seeds):
        raise SetupError(
            "; ".join(["automatic failover needs a replica that may be promoted", *notes]),
            hint="add one without a delay or filters, or give --until semi-sync",
        )
    return plan


def plan_spread(
    site: Site, members: Mapping[str, Member], replicas: Sequence[DatabaseServerFacts]
) -> dict[str, tuple[str, bool]]:
    """Map replicas to their next listener, and to whether their node leaves.

    A replica stays if it names no listener, but a load balancer. The guards move those whose node is merely down,
    and the nodes spread those that follow their failover list.
    """
    leaving = {each.listener for each in select_leaving(site.changes, members)}
    listeners = sorted({each.listener for each in members.values() if each.is_up and each.listener} - leaving)
    attached = {
        each.address: link.address
        for each in replicas
        for link in each.links
        if not is_temporary_kingbus_channel(link)
        and (
            link.address in leaving
            or (link.address in listeners and link.is_running and not each.dialect.supports_connection_failover)
        )
    }
    moves = plan_moves(attached, listeners) if listeners else {}
    return {address: (listener, attached[address] in leaving) for address, listener in moves.items()}


def _plan_growth(site: Site, state: SiteState, seeds: Sequence[str], goal: CheckedFeature) -> list[Step]:
    steps = plan_members(site.changes, state.cluster.members)
    checks.require_newcomers(site, state, seeds, goal)
    for text in checks.list_stranded_proxies(site, state.cluster):
        raise NotYetError(text, hint="first give it the folder's haproxy.cfg, and reload HAProxy")
    empty = {each.address for each in state.servers if not each.contents}
    for address in seeds:
        copy = "copy the data to the empty server" if address in empty else "finish or repeat the interrupted copy to"
        steps.append(Step(Action.SEED, address, f"{copy} {address}, and attach it to the relay"))
    return steps


def _require_movable(site: Site, cluster: ClusterState, replicas: Sequence[ServerState]) -> None:
    leaving = {each.listener: each.name for each in select_leaving(site.changes, cluster.members)}
    for each in replicas:
        for link in each.facts.links:
            if link.address in leaving and (why := find_move_obstacle(each.facts, link, cluster.purged)):
                raise NotYetError(f"{each.address} cannot leave the node {leaving[link.address]} now: {why}")


def _list_last_steps(site: Site, state: SiteState, replicas: Sequence[ServerState]) -> Iterator[Step]:
    cluster = state.cluster
    for address in filter(cluster.records.__contains__, site.changes.retired_servers):
        text = f"detach the server {address}, and drop its accounts if it answers. It keeps its data"
        if users := list_users_of_retired(state, address):
            text += f". Drop the relay's user {', '.join(users)}, unless another server may need that"
        yield Step(Action.RETIRE_SERVER, address, text)
    moves = plan_spread(site, cluster.members, [each.facts for each in replicas])
    if not all(is_needed for _, is_needed in moves.values()):
        yield Step(Action.SPREAD, "", "spread the replicas over the nodes")


def list_node_reminders(site: Site, cluster: ClusterState) -> Iterator[str]:
    if site.changes.new_nodes and cluster.has_named_channels:
        yield "The new nodes have no listeners for your named channels. Start those with `kingbus server start`."
    what, command = ("guard", DISABLE_COMMAND) if site.kind.has_guards else ("service", DISABLE_NODE_COMMAND)
    for each in select_leaving(site.changes, cluster.members):
        yield (
            f"If {each.host} runs, stop its {what}: `ssh {each.host} sudo {command}`. That machine knows the "
            "site's secrets until you replace them: `kingbus setup update --new-secrets --as USER`"
        )


def _list_steps(
    site: Site,
    cluster: ClusterState,
    goal: CheckedFeature,
    primary: ServerState,
    replicas: Sequence[ServerState],
    *,
    candidates: frozenset[str],
) -> Iterator[Step]:
    source, semi_sync = primary.address, primary.facts.semi_sync
    for each in (primary, *replicas):
        if each.relay_account.needs_work and _is_relay_account_wanted(site, primary, cluster):
            text = each.relay_account.describe_work(site.relay.name, each.address)
            yield Step(Action.RELAY_ACCOUNT, each.address, text)
    if cluster.is_stopped or not cluster.source:
        yield Step(Action.PULL, source, f"start pulling from {source}")
    moved = [
        each.address
        for each in replicas
        if not _is_attached(each.facts, cluster, is_candidate=each.address in candidates)
    ]
    if moved and semi_sync and semi_sync.is_enabled and not cluster.acknowledges:
        text = "let the relay acknowledge commits, in place of the semi-sync replicas"
        yield Step(Action.ACKNOWLEDGE, source, text)
    for address in moved:
        standing = "as a candidate" if address in candidates else "never to be promoted"
        yield Step(Action.MOVE, address, f"attach {address} to the relay, read-only, {standing}")
    if goal is CheckedFeature.RELAY:
        return
    timeout = semi_sync and semi_sync.is_enabled and semi_sync.settings.get("timeout")
    if not (cluster.commits_are_safe and timeout == LOSSLESS_SEMI_SYNC_SETTINGS["timeout"]):
        yield Step(Action.SEMI_SYNC, source, f"switch semi-sync on at {source}")
    if goal is CheckedFeature.SEMI_SYNC:
        return
    for each in (primary, *replicas):
        if each.guard_account.needs_work:
            text = each.guard_account.describe_work(site.guard.name, each.address)
            yield Step(Action.GUARD_ACCOUNT, each.address, text)
    if not cluster.is_armed:
        text = f"create the cluster's account {site.guard_admin.name}, which arms the guards"
        yield Step(Action.ARM, source, text)


def _is_relay_account_wanted(site: Site, primary: ServerState, cluster: ClusterState) -> bool:
    """Tell whether the account's password is known, and the operator has not given the relay another account."""
    is_known = bool(site.relay.password) or primary.relay_account is AccountState.FOREIGN
    return is_known and (not cluster.source or cluster.relay_user in {"", site.relay.name})


def _schedule_trials(
    primary: ServerState, moved: Sequence[ServerState], cluster: ClusterState
) -> dict[Trial, list[str]]:
    semi_sync, names = primary.facts.semi_sync, names_of([primary.survey])
    direct = sum(
        each.acknowledges and link.receives == "Yes" and channel_connects_to(link, names)
        for each in moved
        for link in each.facts.links
    )
    is_needed = semi_sync and semi_sync.is_enabled and min(direct, semi_sync.clients) <= 1
    trials: dict[Trial, list[str]] = {when: [] for when in Trial}
    for each in moved:
        links = [link for link in each.facts.links if not is_temporary_kingbus_channel(link)]
        if any(channel_connects_to(link, cluster.names) for link in links):
            continue
        if each.facts.has_one_channel or (each.acknowledges and is_needed):
            trials[Trial.PULLING].append(each.address)
        else:
            trials[Trial.CONFIRMED if each.acknowledges else Trial.AT_ONCE].append(each.address)
    return trials


def _list_reminders(moved: Sequence[ServerState]) -> Iterator[str]:
    for each in moved:
        semi_sync = each.facts.semi_sync
        if semi_sync and semi_sync.is_enabled and not each.facts.dialect.supports_set_persist:
            yield (
                f"Remove {semi_sync.variable_name_for('enabled')} from the my.cnf of "
                f"{each.address}, or after a restart its applier waits for acknowledgements."
            )


def _is_attached(facts: DatabaseServerFacts, cluster: ClusterState, *, is_candidate: bool) -> bool:
    record = cluster.records.get(facts.address)
    return (
        record is not None
        and (record.identity, record.may_promote) == (facts.uuid, is_candidate)
        and ("read_only" if facts.dialect.is_mariadb else "super_read_only") in facts.guards
        and not any(map(is_temporary_kingbus_channel, facts.links))
        and any(e.is_running and channel_connects_to(e, cluster.names) for e in facts.links)
    )


def _list_behind(replicas: Sequence[ServerState]) -> list[GtidSet]:
    return [
        each.facts.executed
        for each in replicas
        if not any(
            link.is_running and max(link.delay, link.seconds_behind) <= LAG_SECONDS_MAX for link in each.facts.links
        )
    ]


@dataclass(frozen=True, slots=True, kw_only=True)
class LoginPlan:
    steps: Sequence[Step]
    notes: Sequence[str]
    """The users that the operator must judge."""


def plan_logins(site: Site, state: SiteState, seeds: Collection[str]) -> LoginPlan:
    """Give each copy a login of its own, and then drop the users of the servers that are lost."""
    cluster, generated = state.cluster, dict(state.cluster.generated_users)
    holders = _list_holders(state, seeds)
    lost = list(_list_lost(site, state, seeds))
    for each in lost:
        if each.address in site.changes.retired_servers:
            del holders[each.address]
    # If a lost replica's number is unknown, and no user is left for it, a copy of it may have that user.
    is_unaccounted = not list_unclaimed(list(holders.values()), generated) and any(
        not each.server_id and each.identity in cluster.readers for each in lost
    )
    numbers = {*generated.values()} - {each.server_id for each in holders.values()} if is_unaccounted else set()
    owners = [*lost, *(Holder(address="", server_id=each) for each in numbers)]
    steps = []
    for server in state.servers:
        if server.address in holders and server.address not in site.changes.retired_servers:
            number = server.facts.server_id
            others = [*owners, *(each for each in holders.values() if each.address != server.address)]
            if user := _find_borrowed(server, others, cluster):
                text = f"give {server.address} a user of its own at the relay, in place of {user}"
                steps.append(Step(Action.OWN_LOGIN, server.address, text))
                holders[server.address] = replace(holders[server.address], users=frozenset())
                generated[f"{REPLICA_USER_PREFIX}{number}"] = number
    if not lost:
        return LoginPlan(steps=steps, notes=())
    new_ids = [each.facts.server_id for each in state.servers if each.address in {e.address for e in lost}]
    found = judge_departure(lost, list(holders.values()), generated, cluster.readers, new_ids=new_ids)
    steps += [Step(Action.DROP_USER, e, f"drop the relay's user {e}, whose server has left") for e in found.dropped]
    return LoginPlan(steps=steps, notes=found.notes)


def list_users_of_retired(state: SiteState, address: str) -> list[str]:
    """List the users that go when a server that answers is retired. Those of a lost one have steps of their own."""
    number = next((each.facts.server_id for each in state.servers if each.address == address), 0)
    return [name for name, owner in state.cluster.generated_users.items() if owner == number]


def _list_holders(state: SiteState, seeds: Collection[str]) -> dict[str, Holder]:
    """Describe the site's servers by their addresses, except the empty ones."""
    holders = {address: _recall(state.cluster, address) for address in state.cluster.records}
    for facts in (each.facts for each in state.servers):
        users = frozenset(link.user for link in facts.links)
        holders[facts.address] = Holder(
            address=facts.address,
            identity=facts.uuid,
            server_id=facts.server_id,
            users=users,
            is_promoted=state.cluster.has_promoted and facts.address == state.cluster.source,
        )
    return {address: each for address, each in holders.items() if address not in seeds}


def _list_lost(site: Site, state: SiteState, seeds: Collection[str]) -> Iterator[Holder]:
    """Yield the recorded servers that are replaced, or that are retired and do not answer."""
    present = {each.address: each.facts.uuid for each in state.servers}
    for address, record in state.cluster.records.items():
        is_other = address in seeds or present.get(address, record.identity) != record.identity
        is_replaced = address in site.changes.new_servers and is_other and record.role != ROLE_SEEDING
        if record.identity and (is_replaced or (address in site.changes.retired_servers and address not in present)):
            yield _recall(state.cluster, address)


def _recall(cluster: ClusterState, address: str) -> Holder:
    identity = cluster.records[address].identity
    return Holder(address=address, identity=identity, server_id=cluster.server_ids.get(address, 0))


def _find_borrowed(server: ServerState, others: Sequence[Holder], cluster: ClusterState) -> str:
    """Return another server's user with which this one logs in, if its channel can take a new login now."""
    facts = server.facts
    for link in (each for each in facts.links if channel_connects_to(each, cluster.names)):
        is_free = not find_move_obstacle(facts, link, cluster.purged)
        if is_free and is_borrowed(link.user, facts.server_id, others, cluster.generated_users):
            return link.user
    return ""


def make_relay_plan(site: Site, state: SiteState) -> Plan:
    """Plan the way to a relay that pulls, or raise KingbusError if the site could not get there."""
    cluster, primary = state.cluster, checks.find_primary(site, state)
    steps = plan_members(site.changes, cluster.members, moves_replicas=False)
    checks.require_new_nodes(site, cluster)
    checks.require_own_archive(cluster)
    notes = [*cluster.faults, *settings.list_relay_notes(primary.survey)]
    notes += [f"{e} has left the site, so {checks.UPDATE_ADVICE}" for e in checks.list_withdrawn(site, cluster)]
    if cluster.closed_ports:
        notes.append(
            f"this machine cannot connect to {', '.join(cluster.closed_ports)}. The proxy needs the ports 3390 and 2728"
        )
    if not cluster.source:
        settings.require_source(primary.survey)
    if lacks_account := _lacks_account(site, primary.relay_account, cluster):
        _require_new_account(site, primary)
        text = f"{primary.relay_account.describe_work(site.relay.name, primary.address)}, which its replicas get too"
        steps.append(Step(Action.RELAY_ACCOUNT, primary.address, text))
    # A site with tokens is to have no password at the primary.
    if (lacks_account or not cluster.source) and not (cluster.has_readers or site.login):
        checks.require_logged_accounts(site, primary)
        text = f"create the account {SNAPSHOT_USER} at {primary.address}, which reads its databases for connectors"
        steps.append(Step(Action.SNAPSHOT_ACCOUNT, primary.address, text))
    if cluster.is_stopped or not cluster.source:
        checks.require_nodes(cluster)
        steps.append(Step(Action.PULL, primary.address, f"start pulling from {primary.address}"))
    reminders = list(list_node_reminders(site, cluster))
    return Plan(primary=primary.address, steps=steps, unlisted={Action.AWAIT_PULL}, notes=notes, reminders=reminders)


def _lacks_account(site: Site, found: AccountState, cluster: ClusterState) -> bool:
    """Tell whether to create the relay's account. A first start may have been undone after the relay had pulled."""
    if not cluster.source:
        return found is not AccountState.READY
    if not found.needs_work or cluster.relay_user != site.relay.name:
        return False
    if site.login:
        # The statement would stop the relay's own replicas too.
        return cluster.is_stopped and not cluster.has_readers
    return bool(site.relay.password) and not site.former


def _require_new_account(site: Site, primary: ServerState) -> None:
    if primary.relay_account is AccountState.FOREIGN:
        raise SetupError(
            f"{primary.address} already has an account {site.relay.name}, with another password",
            hint="use the folder from which it was created. If no cluster uses it any more, run there: "
            f"DROP USER IF EXISTS {site.relay.name}",
        )
    checks.require_logged_accounts(site, primary)
    if site.login and not primary.facts.grants.has_privilege("PROCESS"):
        raise SetupError(
            f"{primary.facts.grants.account} cannot see whether {primary.address} has a replica outside Amazon's "
            "service, which would stop at the statement that creates an account for tokens",
            hint="give --as an administrator who has the privilege PROCESS",
        )
    if users := ", ".join(primary.readers_outside_amazon):
        partial_revokes = primary.survey.variables.get("partial_revokes")
        sql = logged_accounts.build_creation(site.relay_at_source, ["%"], primary.facts, partial_revokes)
        raise SetupError(
            f"{users} reads the binary log of {primary.address}. If that is a replica outside Amazon's service, it "
            "would stop at the statement that creates an account for tokens",
            hint="if it is only a connector, or its filters skip the schema mysql, run at the primary, and then repeat "
            f"this command: {'; '.join(sql)}",
        )
