"""Performs the steps that add, replace and retire nodes and servers. Each can be repeated."""

from collections.abc import Callable, Sequence
from contextlib import closing, suppress
from functools import partial

from kingbus.base.errors import KingbusError
from kingbus.base.texts import quote_shell_words
from kingbus.failover.placement.move import move_replica
from kingbus.failover.placement.retire import give_own_login, retire_server
from kingbus.failover.rejoin.options import RejoinOptions
from kingbus.failover.seed.runner import ServerSeeder
from kingbus.failover.shared import roles
from kingbus.failover.shared.relay import drop_user
from kingbus.failover.shared.relay_accounts import is_admitted
from kingbus.failover.shared.setup_site import name_interim
from kingbus.failover.shared.unlogged import read_hosts
from kingbus.mysql.servers.errors import ServerConnectionLostError, ServerError, ServerRefusedError
from kingbus.mysql.servers.read_facts import look
from kingbus.mysql.servers.server import AdminServerConnection
from kingbus.relay.state.instances import ROLE_REPLICA
from kingbus.setup.apply.context import WAIT_SECONDS_MAX, Context, wait_or_refuse
from kingbus.setup.apply.plan import plan_spread
from kingbus.setup.folder import templates
from kingbus.setup.folder.site import Node, SetupError
from kingbus.setup.running import servers
from kingbus.setup.running.state import read_contents, read_members
from kingbus.setup.running.steps import Action


def check(context: Context) -> None:
    """Make the checks that need the servers or the resolver."""
    state, plan = context.state, context.plan
    if joining := [node.host for node in context.site.nodes if node.name in plan.addresses(Action.JOIN)]:
        with closing(context.operator.create_server_connection(plan.primary)) as primary:
            for user in (state.cluster.relay_user, context.site.guard.name):
                _require_admitted(primary, user, joining, [each.host for each in state.cluster.members.values()])
    for server in state.servers:
        if server.contents and server.address in plan.addresses(Action.SEED):
            with closing(context.operator.create_server_connection(plan.primary)) as primary:
                servers.require_only_copied(server, read_contents(primary))
    for address in plan.addresses(Action.SEED):
        _seeded(context, address).check()


def join(context: Context, name: str) -> None:
    context.wait(partial(_add_member, context, next(each for each in context.site.nodes if each.name == name)))
    context.report(f"added the node {name}")
    _await_node(context, name)
    context.report(f"the node {name} has caught up")


def promote(context: Context, name: str) -> None:
    _await_node(context, name)
    _request(context, lambda: context.nodes.api.post_members_promote({"name": name}))
    context.report(f"gave the node {name} a vote")


def demote(context: Context, name: str) -> None:
    _request(context, lambda: context.nodes.api.post_members_demote({"name": name}))
    context.report(f"made the node {name} a learner")


def retire_node(context: Context, name: str) -> None:
    context.wait(partial(spread, context))
    context.wait(partial(_remove_member, context, name))
    context.nodes.switch_member()
    context.report(f"removed the node {name}")


def give_login(context: Context, address: str) -> None:
    def turn() -> None:
        user = give_own_login(context.nodes, context.operator, address)
        context.report(f"{address} now logs in as {user}")

    context.wait(turn)


def drop_relay_user(context: Context, name: str) -> None:
    _request(context, partial(drop_user, context.nodes.api, name))
    context.report(f"dropped the relay's user {name}")


def seed(context: Context, address: str) -> None:
    context.note(context.repeat(lambda: _seeded(context, address).run()))


def await_candidates(context: Context) -> None:
    """Wait until a guard could promote the new candidates, and one that stays if a server is retired."""
    plan = context.plan
    new = plan.candidates.intersection(context.site.changes.new_servers)

    def turn() -> str | None:
        rows = context.nodes.api.get_instances()
        fit = {each["address"] for each in rows if each.get("promotable")}
        loses_last = fit and fit <= set(plan.addresses(Action.RETIRE_SERVER))
        awaited = (plan.candidates if loses_last else new) - fit
        for row in (each for each in rows if each["address"] in awaited):
            return f"no guard would promote {row['address']}: {row.get('reason')}"
        return None

    if new or plan.addresses(Action.RETIRE_SERVER):
        context.wait(turn)


def retire(context: Context, address: str) -> None:
    accounts = (context.site.relay.name, name_interim(context.site.relay.name), context.site.guard.name)
    step = partial(retire_server, context.nodes, context.operator, address, context.report, accounts=accounts)
    context.note(context.repeat(partial(step, leaving=context.site.changes.retired_servers)))


def spread(context: Context) -> None:
    """Move replicas off the nodes that leave, and off crowded ones. Only the former must succeed."""
    members, replicas = read_members(context.nodes), []
    approved = {each["address"] for each in context.nodes.api.get_instances(compare=False) if each["is_approved"]}
    for record in roles.fetch_recorded_servers(context.nodes, ""):
        if record.role == ROLE_REPLICA and record.address in approved:
            connection = context.operator.create_server_connection(record.address, login_seconds=3.0)
            with suppress(ServerError), closing(connection) as server:
                replicas.append(look(server))
    for address, (listener, is_needed) in plan_spread(context.site, members, replicas).items():
        try:
            move_replica(context.nodes, context.operator, address, listener, context.report)
        except KingbusError as error:
            if is_needed and address not in context.site.changes.retired_servers:
                raise
            context.notes.append(f"{address} was not moved to {listener}: {error}")


def _seeded(context: Context, address: str) -> ServerSeeder:
    command = context.copy_command
    if not command and context.site.flavor == "mariadb":
        script = templates.find_template("seed-mariadb.sh")
        command = quote_shell_words(["bash", str(script), _find_data_dir(context, address)])
    adding = RejoinOptions(address=address, account=context.operator, channel="", adds=True)
    return ServerSeeder(
        context.nodes, adding, context.report, command=command, may_promote=address not in context.no_promote
    )


def _find_data_dir(context: Context, address: str) -> str:
    try:
        with closing(context.operator.create_server_connection(address)) as server:
            return str(server.rows("SELECT @@datadir")[0][0]).rstrip("/")
    except ServerConnectionLostError:
        return context.site.changes.data_dirs.get(address, "/var/lib/mysql")


def _add_member(context: Context, node: Node) -> None:
    api, found = context.nodes.api, read_members(context.nodes).get(node.name)
    if found is None:
        api.post_members({"name": node.name, "peer_url": node.peer_url, "admin_url": node.admin_url, "learner": True})
    elif found.id == context.site.changes.lost_members.get(node.name):
        api.post_members_replace({"name": node.name})


def _await_node(context: Context, name: str) -> None:
    loop, goal = context.loop(pause=0.5), 0
    seen: object = None

    def turn() -> str | None:
        nonlocal goal, seen
        goal = goal or context.nodes.api.get_status()["commit_index"]
        row = next((e for e in context.nodes.api.get_cluster_status()["members"] if e["name"] == name), None)
        if row is None or not row["isUp"]:
            return f"the node {name} has not joined: {(row and row['problem']) or 'see `journalctl -u kingbus` there'}"
        if (applied := row.get("applied_index") or 0) < goal:
            if (progress := (applied, row.get("copying"))) != seen:
                seen = progress
                loop.grant(WAIT_SECONDS_MAX)
            return f"the node {name} has not caught up"
        if row.get("awaits_promotion"):
            return f"the node {name} has no vote yet"
        return None if row["listener"] or row.get("stopped_listener") else f"the node {name} has no listener"

    wait_or_refuse(loop, turn)


def _remove_member(context: Context, name: str) -> None:
    if name in read_members(context.nodes):
        context.nodes.api.delete_members({"name": name, "id": context.site.changes.retired_members[name]})


def _request(context: Context, send: Callable[[], object]) -> None:
    """Repeat a request while the cluster changes its leader."""

    def turn() -> None:
        send()

    context.wait(turn)


def _require_admitted(primary: AdminServerConnection, user: str, new: Sequence[str], present: Sequence[str]) -> None:
    """Refuse machines that an account leaves out. If it names no present one either, the addresses are translated."""
    try:
        patterns = read_hosts(primary, user)
    except ServerRefusedError as error:
        if error.is_access_denied:
            return
        raise
    if "%" not in patterns and any(is_admitted(each, patterns) for each in present):
        for host in (each for each in new if not is_admitted(each, patterns)):
            raise SetupError(
                f"{host} could not log in at {primary.address}, where {user} exists only for {', '.join(patterns)}",
                hint="at each server, create that account for the new machine too, after SET sql_log_bin = 0",
            )
