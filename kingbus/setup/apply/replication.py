"""Performs the steps from the relay's first account to the armed guards. Each can be repeated.

Also plans the part of the primary's log that a new relay copies, and waits for that copy.

At the primary of a relay-only site, connectors get an account with which they take their snapshots. It is granted each
database by name, because SELECT on `*.*` would show the password hashes in `mysql`.
"""

import re
import time
from collections.abc import Sequence
from contextlib import closing, suppress
from functools import partial
from typing import Final

from kingbus.admin.api.client import AdminApiError
from kingbus.base.api_types import StartSource
from kingbus.base.errors import KingbusError
from kingbus.base.inputs.units import format_size
from kingbus.base.texts import quote_sql_identifier
from kingbus.failover.adoption.runner import InstanceAddRun
from kingbus.failover.rejoin.options import RejoinOptions
from kingbus.failover.semi_sync.on import enable_semi_sync_replication
from kingbus.failover.shared.rights import may_set_variables
from kingbus.failover.shared.unlogged import drop_users
from kingbus.failover.shared.upstreams import executed_at
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.servers import log_heads
from kingbus.mysql.servers.facts import DatabaseServerFacts
from kingbus.mysql.servers.log_heads import PrimaryLog
from kingbus.mysql.servers.server_info import GTID_MODE
from kingbus.mysql.statements.statement import SYSTEM_SCHEMAS, QualifiedTableName
from kingbus.setup.apply.context import PULL_SECONDS_MAX, WAIT_SECONDS_MAX, Context, wait_or_refuse
from kingbus.setup.apply.plan import LAG_SECONDS_MAX, Trial
from kingbus.setup.apply.rehearsal import Rehearsal
from kingbus.setup.folder import folder_files
from kingbus.setup.folder.bundle import SOURCE_CA
from kingbus.setup.folder.contents import generate_password
from kingbus.setup.folder.site import SITE_FILE, SNAPSHOT_PASSWORD_FILE, SNAPSHOT_USER, Account, SetupError
from kingbus.setup.prepare.start import RESERVE_MIN, Start, choose_start, count_bytes_after, require_start
from kingbus.setup.running import accounts, logged_accounts
from kingbus.setup.running.accounts import AccountState

_ROUNDS_MAX: Final = 5
_FLUSH_TABLES_SINCE: Final = (8, 0, 23)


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
        Rehearsal(context).try_logins(addresses)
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
        source["hosting"] = "own" if may_set_variables(context.state.servers[0].facts) else "provider"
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


def get_mode(context: Context) -> str:
    return GTID_MODE if context.site.kind.needs_gtids else context.primary.mode


def plan_start(context: Context) -> Start:
    """Choose where a relay that has never pulled begins."""
    primary, mode, wanted = context.primary, get_mode(context), context.site.start_from
    require_start(wanted, primary, mode, hint=f"remove start_from from {context.path / SITE_FILE}, or set it to")
    reserve = min(
        (each.reserve for each in context.state.cluster.members.values() if each.reserve), default=RESERVE_MIN
    )
    with closing(context.operator.create_server_connection(primary.address)) as server:
        files, by_gtid = server.list_binlog_files(), mode == GTID_MODE
        log = PrimaryLog(
            facts=primary.facts,
            files=files,
            heads=log_heads.read_heads(server, files, primary.facts, by_gtid=by_gtid),
            clock=int(server.rows("SELECT UNIX_TIMESTAMP()")[0][0]),
            by_gtid=by_gtid,
        )
        return choose_start(wanted, log, reserve, context.plan.behind)


def await_backlog(context: Context) -> None:
    """Wait until the relay is close to the primary's end, so that neither readers nor commits wait for old files."""
    for _ in range(_ROUNDS_MAX):
        began = time.monotonic()
        _await_present_end(context)
        if time.monotonic() - began <= LAG_SECONDS_MAX:
            return


def _await_present_end(context: Context) -> None:
    """Wait for what the primary has now, as long as the relay advances."""
    facts = context.primary.facts
    with closing(context.operator.create_server_connection(facts.address)) as server:
        files = server.list_binlog_files()
        executed = executed_at(server) if get_mode(context) == GTID_MODE else None
    loop, last, total = context.loop(quiet=2.0), ("", 0, ""), 0

    def turn() -> str | None:
        nonlocal last, total
        status = context.nodes.api.get_binlog_syncer_status()
        name, position, gtids = now = (
            status["last_binlog_file"],
            status["last_file_position"],
            status["executed_gtid_set"],
        )
        if now != last:
            last = now
            loop.grant(WAIT_SECONDS_MAX)
        left = count_bytes_after(files, name, position)
        has_all = executed is not None and not facts.missing_gtids(executed, had=GtidSet.parse(gtids))
        is_in_newest = bool(name) and name not in list(files)[:-1]
        if has_all or (is_in_newest and (status["seconds_behind_source"] == 0 or (executed is None and not left))):
            return None
        why = f"the relay has not caught up with the primary{f': {error}' if (error := status['error']) else ''}"
        if not left or error:
            return why
        total = max(total, left)
        return f"the relay copies {name}, and has {format_size(left)} of {format_size(total)} to go"

    wait_or_refuse(loop, turn, hint="see `kingbus source status`, and repeat this command")


def list_snapshot_grants(
    facts: DatabaseServerFacts, databases: Sequence[str], *, has_wildcards: bool
) -> dict[str, list[str]]:
    """Map each level of a GRANT to the privileges that a snapshot needs there, and that the operator has."""
    has, dialect = facts.grants.has_privilege, facts.dialect
    # RELOAD allows the read lock too, but also RESET.
    is_narrow = not dialect.is_mariadb and dialect.version >= _FLUSH_TABLES_SINCE and has("FLUSH_TABLES")
    seeing = [each for each in logged_accounts.list_privileges(facts) if each != "REPLICATION SLAVE"]
    grants = {"*.*": [*seeing, *filter(has, ["FLUSH_TABLES" if is_narrow else "RELOAD"])]}
    for name in sorted(set(databases) - set(SYSTEM_SCHEMAS)):
        level = quote_sql_identifier(re.sub(r"[\\_%]", r"\\\g<0>", name) if has_wildcards else name)
        grants[f"{level}.*"] = [each for each in ("SELECT", "LOCK TABLES") if has(each, QualifiedTableName(name, ""))]
    return {level: names for level, names in grants.items() if names}


def create_snapshot_account(context: Context, address: str) -> None:
    facts = next(each.facts for each in context.state.servers if each.address == address)
    account = Account(SNAPSHOT_USER, generate_password())
    if not context.state.cluster.source:
        context.undo.callback(_drop_snapshot_account, context, address)
    with closing(context.operator.create_server_connection(address)) as server:
        databases = [str(name) for row in server.ask("SHOW DATABASES") for name in row.values()]
        has_wildcards = server.variables(("partial_revokes",)).get("partial_revokes") != "ON"
        # An earlier account of this name has another password, and may have other privileges.
        logged_accounts.drop(server, account.name)
        logged_accounts.create(
            server, account, facts, grants=list_snapshot_grants(facts, databases, has_wildcards=has_wildcards)
        )
    folder_files.write(context.path, {SNAPSHOT_PASSWORD_FILE: f"{account.password.reveal()}\n".encode()})
    context.report(f"created the account {account.name} at {address}")


def _drop_snapshot_account(context: Context, address: str) -> None:
    try:
        folder_files.write(context.path, {SNAPSHOT_PASSWORD_FILE: b""})
        with closing(context.operator.create_server_connection(address)) as server:
            logged_accounts.drop(server, SNAPSHOT_USER)
    except KingbusError as error:
        context.report(f"the account {SNAPSHOT_USER} may remain at {address}: {error}")
