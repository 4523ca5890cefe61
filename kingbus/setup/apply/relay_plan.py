"""Plans the changes that a relay-only site still needs. It leaves every server alone but the source. No I/O."""

from kingbus.setup.apply.plan import Plan, list_node_reminders
from kingbus.setup.folder.site import SNAPSHOT_USER, SetupError, Site
from kingbus.setup.prepare import relay_rules
from kingbus.setup.running import checks, logged_accounts
from kingbus.setup.running.accounts import AccountState
from kingbus.setup.running.members import plan_members
from kingbus.setup.running.state import ClusterState, ServerState, SiteState
from kingbus.setup.running.steps import Action, Step


def make_relay_plan(site: Site, state: SiteState) -> Plan:
    """Plan the way to a relay that pulls, or raise KingbusError if the site could not get there."""
    cluster, primary = state.cluster, checks.find_primary(site, state)
    steps = plan_members(site.changes, cluster.members, moves_replicas=False)
    checks.require_new_nodes(site, cluster)
    checks.require_own_archive(cluster)
    notes = [*cluster.faults, *relay_rules.list_notes(primary.survey)]
    notes += [f"{e} has left the site, so {checks.UPDATE_ADVICE}" for e in checks.list_withdrawn(site, cluster)]
    if cluster.closed_ports:
        notes.append(
            f"this machine cannot connect to {', '.join(cluster.closed_ports)}. The proxy needs the ports 3390 and 2728"
        )
    if not cluster.source:
        relay_rules.require_source(primary.survey)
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
