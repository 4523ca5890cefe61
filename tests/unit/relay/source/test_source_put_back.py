"""The receiver and a source that writes its GTIDs a second time, in memory."""

from uuid import UUID

import pytest

from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.relay.replicas.dump.request import DumpRefusedError
from kingbus.relay.source import polling as watch
from kingbus.relay.source.choice.candidates import SourceCheckError
from tests.support.source.restored_source import ALL, OTHER, file_of, now_has, source_with
from tests.support.source.scripted_source import DDL, PASSWORD, SOURCE_UUID, pulling


async def test_receiver_stays_stopped_after_the_source_loses_already_relayed_transactions() -> None:
    """Not until its numbers have passed those held, nor for the next leader."""
    file = file_of(ALL)
    source = source_with(file, "1-5")
    async with pulling(source) as pull:
        await pull.until_whole(file)
        now_has(source, file_of(range(1, 4)), "1-3")
        source.end()
        await pull.until_status("error", f"relay received from it: {SOURCE_UUID}:4-5 (")
        assert pull.node.state.differing.get_divergence(SOURCE_UUID)
        sessions = pull.node.sessions()

        now_has(source, file_of(range(1, 21), created=1_800_000_000), "1-20")
        asked = len(source.requests)
        pull.node.step_down()
        await pull.until_status("stopped", f"{SOURCE_UUID}:4-5")
        pull.node.lead(2)
        await pull.until_status("error", f"{SOURCE_UUID}:4-5")
        pull.node.configure(pull.config(source.address))
        await pull.until_status("error", f"{SOURCE_UUID}:4-5")
        with pytest.raises(SourceCheckError, match="4-5"):
            await pull.receiver.candidates.find_usable_source_server(pull.config(source.address), PASSWORD)
        assert pull.node.sessions() == sessions
        assert all(request.non_blocking for request in source.requests[asked:])
        assert pull.node.files()[file.name] == b"\xfebin" + b"".join(e.event for e in file.events)


async def test_gtids_that_the_source_reused_for_other_transactions_are_reported_as_lost() -> None:
    """It was put back to its second transaction, and has written two others before it is asked."""
    file = file_of(ALL)
    source = source_with(file, "1-5")
    async with pulling(source) as pull:
        await pull.until_whole(file)
        put_back = file_of(range(1, 3))
        put_back.time += 600
        for number in (3, 4):
            put_back.transaction(UUID(SOURCE_UUID).bytes, number, DDL)
        now_has(source, put_back, "1-4")
        with pytest.raises(SourceCheckError, match=f"{SOURCE_UUID}:3-5"):
            await pull.receiver.candidates.find_usable_source_server(pull.config(source.address), PASSWORD)
        assert GtidSet.decode(pull.node.state.differing.records()[0].lost) == GtidSet.parse(f"{SOURCE_UUID}:3-5")


async def test_receiver_detects_reset_master_during_a_dump(monkeypatch: pytest.MonkeyPatch) -> None:
    """The source goes on with the old file, and says only that there is nothing more."""
    monkeypatch.setattr(watch, "ASK_SECONDS", 0.02)
    file = file_of(ALL)
    source = source_with(file, "1-5")
    async with pulling(source) as pull:
        await pull.until_whole(file)
        now_has(source, file_of(range(1, 4), created=1_800_000_000), "1-3")
        await pull.until_status("error", f"relay received from it: {SOURCE_UUID}:1-5 (")


async def test_a_restored_source_that_reused_old_gtids_is_detected() -> None:
    """By its file of a held name, begun at another time, and then by the transactions."""
    file = file_of(ALL)
    source = source_with(file, "1-5")
    async with pulling(source) as pull:
        await pull.until_whole(file)
        other = file_of(range(3, 21), created=1_800_000_000, before=f"{SOURCE_UUID}:1-2")
        now_has(source, other, "1-20", purged="1-2")
        source.end()
        await pull.until_status("error", f"under the GTIDs {SOURCE_UUID}:3-5")
        assert pull.node.state.executed == GtidSet.parse(f"{SOURCE_UUID}:1-5")


async def test_gtid_reuse_by_the_source_is_detected_even_if_its_last_transaction_matches() -> None:
    """In a ring the last stored transaction is the same there, and the source's own are others."""
    file = file_of(ALL).transaction(UUID(OTHER).bytes, 1, DDL)
    source = source_with(file, f"1-5,{OTHER}:1")
    async with pulling(source) as pull:
        await pull.until_whole(file)
        other = file_of(range(3, 21), created=1_800_000_000, before=f"{SOURCE_UUID}:1-2")
        other.time = file.time - 1  # a replica keeps the time of a statement
        other.transaction(UUID(OTHER).bytes, 1, DDL)
        now_has(source, other, f"1-20,{OTHER}:1", purged="1-2")
        source.end()
        await pull.until_status("error", f"under the GTIDs {SOURCE_UUID}:3-5")
        assert pull.node.state.differing.get_divergence(SOURCE_UUID)


async def test_suggested_fixes_for_a_restored_source_include_the_channel_name() -> None:
    """Without its name the commands would be about the default channel's source."""
    file = file_of(ALL)
    source = source_with(file, "1-5")
    async with pulling(source, channel_name="two") as pull:
        await pull.until_whole(file)
        now_has(source, file_of(range(1, 4)), "1-3")
        source.end()
        told = f"kingbus source accept-gap --channel two {SOURCE_UUID}:4-5"
        await pull.until_status("error", told)


async def test_receiver_resumes_once_an_intermediate_replica_refetches_its_lost_transactions() -> None:
    """What it fetched a second time lies at another place of its binary log."""
    file = file_of(ALL, writer=OTHER)
    source = source_with(file, "1-5", writer=OTHER)
    async with pulling(source) as pull:
        await pull.until_whole(file)
        behind = file_of(range(1, 3), writer=OTHER)
        now_has(source, behind, "1-2", writer=OTHER)
        source.end()
        await pull.until_status("error", "transactions that the source lacks")
        again = file_of(range(0), created=1_800_000_000, before=f"{OTHER}:1-2")
        again.time = behind.time  # a replica keeps the time of a statement
        for number in range(3, 8):
            again.transaction(UUID(OTHER).bytes, number, DDL)
        now_has(source, again, "1-7", writer=OTHER)
        await pull.until(lambda: pull.node.state.executed == GtidSet.parse(f"{OTHER}:1-7"))
        assert pull.node.state.epoch == 2 and not pull.node.state.differing


async def test_restarted_binlog_file_numbering_is_not_treated_as_data_loss() -> None:
    """RESET BINARY LOGS AND GTIDS, and then gtid_purged set to what there was."""
    file = file_of(ALL)
    source = source_with(file, "1-5")
    async with pulling(source) as pull:
        await pull.until_whole(file)
        other = file_of(range(6, 8), created=1_800_000_000, before=f"{SOURCE_UUID}:1-5")
        now_has(source, other, "1-7", purged="1-5")
        source.end()
        await pull.until(lambda: pull.node.state.executed == GtidSet.parse(f"{SOURCE_UUID}:1-7"))
        assert pull.node.state.epoch == 2 and not pull.node.state.differing


async def test_source_start_resumes_replication_after_the_lost_data_was_restored(monkeypatch) -> None:
    """Its right data was put back: an operator's start compares, and settles it."""
    file = file_of(ALL)
    source = source_with(file, "1-5")
    async with pulling(source) as pull:
        await pull.until_whole(file)
        now_has(source, file_of(range(1, 4)), "1-3")
        source.end()
        await pull.until_status("error", f"{SOURCE_UUID}:4-5")
        monkeypatch.setattr("kingbus.relay.source.choice.candidates.COMPARE_SECONDS_MAX", 60)
        with pull.receiver.suspend_replication():  # a retry that is under way would record the difference again
            await pull.receiver.wait_until_suspended()
            now_has(source, file, "1-5")
            config = pull.config(source.address)
            info = await pull.receiver.candidates.find_usable_source_server(config, PASSWORD)
        assert info.server_uuid == SOURCE_UUID
        assert not pull.node.state.differing
        pull.node.configure(pull.config(source.address))
        await pull.until_status("running")


@pytest.mark.parametrize("is_same", [True, False])
async def test_position_past_the_end_of_the_sources_binlog_triggers_a_history_comparison(is_same: bool) -> None:
    """The source refuses the position: it is asked for the last transaction, and that decides."""
    file = file_of(ALL)
    source = source_with(file, "1-5")
    async with pulling(source) as pull:
        await pull.until_whole(file)
        other = file if is_same else file_of(range(1, 9), created=1_800_000_000)
        now_has(source, other, "1-5" if is_same else "1-8")
        past_end = "Client requested source to start replication from position > file size"
        source.refusals = [None] * len(source.requests)
        source.refusals.append(DumpRefusedError(1236, "HY000", past_end))
        source.end()
        if is_same:
            await pull.until(lambda: pull.node.state.epoch == 2, "a new epoch")
            await pull.until_status("running")
        else:
            await pull.until_status("error", f"under the GTIDs {SOURCE_UUID}:1-5")
        assert bool(pull.node.state.differing) != is_same
