"""`kingbus recover begin`, `list` and `remove`: manage recoveries, which are relay users who see
the log only up to a chosen point.
"""

from typing import Annotated

import typer

from kingbus.api_types import PlanRecovery, RecoveryPlanData
from kingbus.cli.common.connection import client
from kingbus.cli.common.errors import UsageError
from kingbus.cli.common.options import DEFAULT_ADMIN_URL, Admin, Channel, Json, TokenFile
from kingbus.cli.common.output import complain, say, show_json, show_table
from kingbus.cli.recover.options import (
    After,
    Before,
    OmittedTransactions,
    Only,
    TargetPassword,
    TargetUrl,
    Until,
    Without,
    WithoutConnection,
    WithoutFrom,
    WithoutTable,
    WithoutTo,
    chosen_end,
    chosen_tables,
    opened_target,
)

COLUMNS = {
    "name": "NAME",
    "time": "ENDS AT",
    "file": "FILE",
    "position": "POS",
    "expires": "EXPIRES",
}
_UNCHECKED_WARNING = (
    "nothing was checked: a misspelled pattern, or a foreign key that cascades from a table "
    "outside --only, leaves wrong rows without any error"
)


def begin(
    before: Before = "",
    after: After = "",
    until: Until = "",
    without: Without = None,
    without_from: WithoutFrom = None,
    without_to: WithoutTo = None,
    without_table: WithoutTable = None,
    without_connection: WithoutConnection = None,
    only: Only = None,
    target: TargetUrl = "",
    target_password_file: TargetPassword = None,
    unchecked: Annotated[
        bool, typer.Option("--unchecked", help="Allow --only without --target.")
    ] = False,
    tls: Annotated[bool, typer.Option("--tls", help="For nodes that require TLS.")] = False,
    channel: Channel = "",
    admin: Admin = DEFAULT_ADMIN_URL,
    token_file: TokenFile = None,
    as_json: Json = False,
) -> None:
    """Create a user that sees the log only up to a chosen point.

    The command prints the statements that attach a server as this user. The server never receives a
    later transaction. With --only, the tables and foreign keys of --target are checked first. For
    MySQL, the statements begin with an empty transaction for each transaction that is left out; to
    MariaDB, the relay sends these empty transactions itself.
    """
    omitted = OmittedTransactions(
        without, without_from, without_to, without_table, without_connection
    )
    end = chosen_end(before, after, until)
    if tables := chosen_tables(only):
        end["only"] = tables
    elif target or unchecked:
        raise UsageError("--target and --unchecked go with --only")
    if tables and not (target or unchecked):
        raise UsageError(
            "--only needs --target, to check the patterns and the foreign keys",
            hint="if the server cannot be reached from here, add --unchecked",
        )
    from kingbus.binlog.gtid import each_gtid
    from kingbus.inputs.addresses import Address
    from kingbus.procedures.recovery.checks import own_writes, uncertain_end_error
    from kingbus.procedures.recovery.planning import (
        PLAN_SECONDS_MAX,
        check_start,
        end_fields,
        uuid_of,
    )
    from kingbus.procedures.recovery.scope import check_for_attaching
    from kingbus.procedures.recovery.warnings import of_left_out
    from kingbus.recovery.left_out import for_request
    from kingbus.servers.dialect import HOST, Dialect
    from kingbus.texts import plain

    warnings = [_UNCHECKED_WARNING] if tables else []
    with client(admin, token_file) as api:

        def plan_with(fields: PlanRecovery) -> RecoveryPlanData:
            return api.post_recovery_plan(
                {**fields, **end_fields(end)}, channel=channel, seconds=PLAN_SECONDS_MAX
            )

        if target:
            with opened_target(target, target_password_file) as server:
                status = server.status()
                warnings = check_for_attaching(
                    tables,
                    plan_with,
                    target=server,
                    status=status,
                    server_uuid=uuid_of(status),
                    channel=channel,
                )
                start = status.executed.subtract(own_writes(status))
                check_start(api, server, status, start, channel)
        source = api.get_binlog_server_nodes(channel=channel)
        dialect = Dialect.of(source["flavor"], source["version"])
        if left_out := omitted.found(api, channel, end):
            end["without"] = for_request(left_out)
            warnings += of_left_out(plan_with({"backup_gtids": ""}))
            if dialect.is_mariadb:
                end["empties"] = True
        recovery = api.post_recoveries(end, channel=channel, seconds=PLAN_SECONDS_MAX)
    if error := uncertain_end_error(recovery):
        complain(f"kingbus: {error}")
    for warning in warnings:
        complain(f"kingbus: warning: {warning}")
    if as_json:
        show_json(recovery)
        return
    for gtid in () if dialect.is_mariadb else each_gtid(left_out):
        say(" ".join(f"{statement};" for statement in dialect.leave_out(gtid)))
    host, port = HOST, 3306
    if recovery["addresses"]:
        node = Address.parse(recovery["addresses"][0])
        host, port = node.host, node.port
    say(f"{dialect.attach(host, port, recovery['user'], recovery['password'], tls=tls)};")
    say(f"{dialect.start};")
    complain(
        f"kingbus: the log ends with {plain(recovery['end']['gtid_set'], 500)}; when the server "
        f"has that: {dialect.stop}; {dialect.detach}"
    )


def list_recoveries(
    admin: Admin = DEFAULT_ADMIN_URL, token_file: TokenFile = None, as_json: Json = False
) -> None:
    """List the active recoveries.

    The relay keeps the binlog files that each recovery needs to reach its end point.
    """
    with client(admin, token_file) as api:
        found = api.get_recoveries()
    show_json(found) if as_json else show_table(
        [{**recovery, **recovery["end"]} for recovery in found], COLUMNS
    )


def remove(
    name: Annotated[str, typer.Argument(metavar="NAME", help="See `kingbus recover list`.")],
    admin: Admin = DEFAULT_ADMIN_URL,
    token_file: TokenFile = None,
) -> None:
    """Remove an abandoned recovery.

    The server that was being recovered receives no more events.
    """
    with client(admin, token_file) as api:
        api.delete_recoveries({"name": name})
    say(f"removed recovery {name}")
