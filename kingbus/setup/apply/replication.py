"""Performs the steps from the relay's first account to the armed guards. Each can be repeated."""

from collections.abc import Sequence
from contextlib import closing, suppress
from functools import partial

from kingbus.admin.api.client import AdminApiError
from kingbus.base.api_types import StartSource
from kingbus.base.errors import KingbusError
from kingbus.failover.adoption.runner import InstanceAddRun
from kingbus.failover.readiness.managed import may_set_variables
from kingbus.failover.rejoin.runner import RejoinOptions
from kingbus.failover.semi_sync.on import enable_semi_sync_replication
from kingbus.failover.shared.unlogged import drop_users
from kingbus.setup.apply.backlog import await_backlog, get_mode
from kingbus.setup.apply.context import PULL_SECONDS_MAX, Context
from kingbus.setup.apply.plan import Trial
from kingbus.setup.apply.rehearsal import Rehearsal
from kingbus.setup.folder.bundle import SOURCE_CA
from kingbus.setup.folder.site import Account, SetupError
from kingbus.setup.running import accounts, logged_accounts
from kingbus.setup.running.accounts import AccountState


def create_relay_account(context: Context, address: str) -> None:
    site, found = context.site, next(each for each in context.state.servers if each.address == address)
    # With tokens, an account that exists already is the operator's own.
    if not context.state.cluster.source and (not site.login or found.relay_account is AccountState.MISSING):
        context.undo.callback(_drop_relay_account, context, address)
    if not site.kind.logs_accounts:
        _create_account(context, site.relay, address)
        return
    with closing(context.operator.create_server_connection(address)) as server:
        logged_accounts.create(server, site.relay_at_source, found.facts)
    context.report(found.relay_account.describe_work(site.relay.name, address, is_done=True))


def pull(context: Context) -> None:
    cluster = context.state.cluster
    if not cluster.is_stopped:
        _stop_pulling(context)
    if not cluster.source:
        context.undo.callback(_stop_pulling, context)
    context.nodes.api.put_binlog_syncer_start({} if cluster.source else _source(context))
    context.await_pull()
    context.undo.pop_all()
    context.report(f"the relay pulls from {context.plan.primary}")


def await_pull(context: Context) -> None:
    """Wait until the relay pulls, and for its first copy, which an interrupted run may have begun."""
    context.await_pull()
    if not context.state.cluster.source or (context.site.kind.has_one_server and not context.plan.steps):
        await_backlog(context)


def acknowledge(context: Context) -> None:
    def turn() -> str | None:
        is_active = context.nodes.api.get_binlog_syncer_status()["semi_sync_active"]
        return None if is_active else "the relay has not attached with semi-sync"

    await_backlog(context)
    context.nodes.api.patch_binlog_syncer_config({"semi_sync": True})
    context.wait(turn, PULL_SECONDS_MAX)
    context.report("the relay acknowledges")


def move_replicas(context: Context, addresses: Sequence[str]) -> None:
    """Attach the replicas to the relay, once all of them have passed the checks."""
    await_backlog(context)
    try:
        for address in addresses:
            context.repeat(partial(_add, context, address, is_dry=True))
        context.repeat(partial(try_logins, context, Trial.PULLING))
    except KingbusError as error:
        why = f"{error.without_outcome()}. The relay pulls, but no replica was moved"
        raise SetupError(why, hint=error.hint) from error
    for address in addresses:
        context.note(context.repeat(partial(_add, context, address, is_dry=False)))


def try_logins(context: Context, when: Trial) -> list[str]:
    if addresses := context.plan.trials[when]:
        Rehearsal(context.nodes, context.operator, context.state, context.plan).try_logins(addresses)
    return []


def switch_semi_sync_on(context: Context) -> None:
    await_backlog(context)
    enable = partial(enable_semi_sync_replication, context.nodes, "", context.operator, context.report)
    context.note(context.repeat(enable))


def create_guard_account(context: Context, address: str) -> None:
    _create_account(context, context.site.guard, address)


def arm(context: Context) -> None:
    account = context.site.guard_admin
    context.nodes.api.post_users({"name": account.name, "role": "admin", "password": account.password.reveal()})
    context.report("armed the guards")


def _create_account(context: Context, account: Account, address: str) -> None:
    """Create an account with the password that is in use, which need not be the folder's."""
    is_relay = account is context.site.relay
    found = {each.address: each.relay_account if is_relay else each.guard_account for each in context.state.servers}
    with closing(context.operator.create_server_connection(address)) as server:
        privileges = (accounts.relay_privileges if is_relay else accounts.guard_privileges)(server.get_sql_dialect())
        if found[address] is AccountState.STALE:
            drop_users(server, account.name)
        if found[context.plan.primary] is AccountState.FOREIGN:
            with closing(context.operator.create_server_connection(context.plan.primary)) as primary:
                accounts.copy(server, primary, account, privileges)
        else:
            accounts.create(server, account, privileges)
    context.report(found[address].describe_work(account.name, address, is_done=True))


def _source(context: Context) -> StartSource:
    site, plan = context.site, context.plan
    ca = f"/{SOURCE_CA}" if site.target_tls.startswith("verify") else ""
    source: StartSource = {
        "mysql_addr": plan.primary,
        "mysql_user": site.relay.name,
        "mode": get_mode(context),
        "start_from": plan.start.value,
        "tls": {"mode": site.target_tls, "ca": ca},
    }
    if not site.kind.has_guards:
        # Only now is an administrator at hand, and only while the server answers.
        source["hosting"] = "own" if may_set_variables(context.state.servers[0].survey.inspection) else "provider"
    if site.login:
        return {**source, "login": site.login, "aws_region": site.aws_region}
    return {**source, "mysql_password": site.relay.password.reveal()}


def _stop_pulling(context: Context) -> None:
    with suppress(AdminApiError):
        context.nodes.api.put_binlog_syncer_stop()


def _drop_relay_account(context: Context, address: str) -> None:
    name = context.site.relay.name
    try:
        with closing(context.operator.create_server_connection(address)) as server:
            (logged_accounts.drop if context.site.kind.logs_accounts else drop_users)(server, name)
    except KingbusError as error:
        context.report(f"the account {name} may remain at {address}: {error}")
    else:
        context.report(f"{address} is as it was, without the account {name}")


def _add(context: Context, address: str, *, is_dry: bool) -> list[str]:
    may_promote = address in context.plan.candidates
    options = RejoinOptions(address=address, account=context.operator, channel="", adds=True, may_promote=may_promote)
    work = InstanceAddRun(context.nodes, options, (lambda _: None) if is_dry else context.report)
    work.run(is_dry=is_dry)
    return work.notes
