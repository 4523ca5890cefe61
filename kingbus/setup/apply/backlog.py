"""Plans the part of the primary's log that a new relay copies, and waits for that copy."""

import time
from contextlib import closing
from typing import Final

from kingbus.base.inputs.units import format_size
from kingbus.failover.shared.upstreams import executed_at
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.servers import log_heads
from kingbus.mysql.servers.log_heads import PrimaryLog
from kingbus.mysql.servers.server_info import GTID_MODE
from kingbus.setup.apply.context import WAIT_SECONDS_MAX, Context, wait_or_refuse
from kingbus.setup.apply.plan import LAG_SECONDS_MAX
from kingbus.setup.apply.start import Start, choose_start, count_bytes_after
from kingbus.setup.folder.site import SITE_FILE
from kingbus.setup.prepare.reserve import RESERVE_MIN
from kingbus.setup.prepare.start import require_start
from kingbus.setup.prepare.survey import Server

_ROUNDS_MAX: Final = 5


def get_mode(context: Context) -> str:
    return GTID_MODE if context.site.kind.needs_gtids else _get_primary(context).mode


def plan_start(context: Context) -> Start:
    """Choose where a relay that has never pulled begins."""
    primary, mode, wanted = _get_primary(context), get_mode(context), context.site.start_from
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
    facts = _get_primary(context).facts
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


def _get_primary(context: Context) -> Server:
    return next(each.survey for each in context.state.servers if each.address == context.plan.primary)
