"""Logs that are stored as they were committed, their notes, and everything that reads them."""

from contextlib import contextmanager
from dataclasses import replace

import pytest

from kingbus.base.errors import KingbusError
from kingbus.base.inputs.table_patterns import TablePatterns
from kingbus.mysql.binlog.gtid import GtidSet, format_gtid
from kingbus.mysql.statements.statement import QualifiedTableName
from kingbus.recover.plan.dependents import find_dependent_transactions
from kingbus.recover.plan.filter_survey import predict_filter_effects
from kingbus.recover.plan.plan_start import gtids_before_position
from kingbus.recover.search.ranges import read_file_ranges, read_table_transactions
from kingbus.recover.search.stop_position import find_end_at_time, find_recovery_stop_position
from kingbus.recover.search.transaction_search import find_transactions_around_time, resolve_xa_outcomes
from kingbus.relay.log.file_content import read_chunk
from kingbus.relay.log.noting import EntryGroupSummaryBuilder
from kingbus.relay.log.spans import runs
from tests.support.recovery.searches import found
from tests.support.relay_logs import BinlogFile, packets_of
from tests.support.relay_node import RelayNode, Replica
from tests.support.sql.sessions import read_binlog_events

ORDERS, USERS = QualifiedTableName("shop", "orders"), QualifiedTableName("Shop", "USERS")
SEARCHES = (
    {"tables": (ORDERS,)},
    {"tables": (ORDERS, USERS), "kind": "update"},
    {"tables": (USERS,), "kind": "delete"},
    {"tables": (QualifiedTableName("other", "*"),)},
    {"kind": "ddl"},
    {"kind": "update", "min_rows": 2},
    {"text": "drop table users"},
)


def hold_as_committed(node: RelayNode, *files: BinlogFile) -> None:
    """One entry for the start of each file, for each transaction, and for what follows the last."""
    if node.cutter is None:
        node.session()
    for file in files:
        cuts = [2, *(at for at, event in enumerate(file.events, 1) if event.ends), len(file.events)]
        for first, stop in zip([0, *cuts], cuts, strict=False):
            if first < stop:
                node.batch(file, packets_of(file.events[first:stop]))


def noter_of(node: RelayNode, *, may_write=lambda: True) -> EntryGroupSummaryBuilder:
    database, log = getattr(node, "rows", node.database), getattr(node, "store", node.log)
    return EntryGroupSummaryBuilder(node.machine.channels, database=database, log=log, may_write=may_write)


async def note_all(noter: EntryGroupSummaryBuilder) -> None:
    while await noter.step(rows_min=1):
        pass


def forget_batches(node: RelayNode) -> None:
    """What is read next comes from database and log."""
    node.relay._recent.first = 1 << 60
    node.relay._shared._items.clear()
    node.relay._shared._bytes = 0


@contextmanager
def without_notes(node: RelayNode, *, joins: bool):
    """Readers find no notes; unless it `joins`, they get every entry by itself."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(node.database, "spans", lambda *_: [])
        if not joins:
            patch.setattr(runs, "SMALL_BYTES", 0)
        yield


async def assert_all_ways_agree(node: RelayNode, read) -> None:
    """`read` gives the same entry by entry, with entries joined, and with the notes there are."""
    answers = []
    for joins in (False, True):
        forget_batches(node)
        with without_notes(node, joins=joins):
            answers.append(await read())
    forget_batches(node)
    answers.append(await read())
    for name, alone in answers[0].items():
        assert answers[1][name] == alone, f"{name}, joined"
        assert answers[2][name] == alone, f"{name}, with notes"


async def outcome(call):
    try:
        return await call
    except KingbusError as error:
        return repr(error)


async def dumped(node: RelayNode, request, **more) -> tuple[bytes, str]:
    replica = Replica(replace(request, **more))
    await replica.attach(node)
    return bytes(replica.raw), replica.refusal.message if replica.refusal else ""


async def collected(read, *arguments) -> bytes:
    parts: list[bytes] = []

    async def take(part) -> None:
        parts.append(getattr(part, "data", part))

    await read(*arguments, take)
    return b"".join(parts)


def one(uuid: bytes, tag: str, number: int) -> GtidSet:
    gtids = GtidSet()
    gtids.add(uuid, tag, number, number)
    return gtids


async def what_is_read(node: RelayNode, pick: int) -> dict[str, object]:
    """The answers of all readers but dumps, about the transaction `pick` where they need one."""
    log = node.relay
    every = await found(log)
    answers: dict[str, object] = {"all": await resolve_xa_outcomes(log, every)}
    for criteria in SEARCHES:
        answers[f"find {criteria}"] = await found(log, **criteria)
    for file in log.state.files:
        answers[f"export {file.served_name}"] = await read_chunk(log, file.served_name, 0, 1 << 20)
    if not every:
        return answers
    chosen = every[pick % len(every)]
    file, position = log.state.find_file_by_name(chosen.file), chosen.position
    numbers = ((*run[:2], n) for run in log.state.executed.runs() for n in range(run[2], run[3] + 1))
    gtids = next(one(*each) for each in numbers if format_gtid(*each) == chosen.gtid)
    calls = {
        "by gtid": found(log, gtids=gtids),
        "from": found(log, since=chosen.time),
        "beside": find_transactions_around_time(log, chosen.time),
        "until": find_end_at_time(log, chosen.time / 1e6),
        "before": find_recovery_stop_position(log, before=gtids),
        "after": find_recovery_stop_position(log, after=gtids),
        "backup": gtids_before_position(log, chosen.file, position),
        "later log": collected(read_table_transactions, log, file, position, [USERS]),
        "range": collected(read_file_ranges, log, file, [(position, position + chosen.size)]),
        "events": read_binlog_events(log, chosen.file, position, 7, 30),
        "part": read_chunk(log, chosen.file, min(position, file.end_position) // 2, 700),
    }
    answers |= {name: await outcome(call) for name, call in calls.items()}
    end = await outcome(find_end_at_time(log, max(each.time for each in every) / 1e6 + 10))
    if not isinstance(end, str):
        answers["without"] = await find_dependent_transactions(log, gtids, end.end, listed_max=9)
        patterns = TablePatterns.parse("shop.orders")
        answers["survey"] = await predict_filter_effects(log, patterns, end.end.executed, end.end)
    return answers
