"""The proofs that a source's history is another one, and what is none."""

import pytest
from google.protobuf import descriptor_pb2, descriptor_pool, message_factory

from kingbus.base.pb.command_pb2 import HistoryDiffers, ReceiverSession
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.binlog.mariadb_gtid import MariadbGtidPosition, make_domain_server_key, split_domain_server_key
from kingbus.relay.source.choice.content import ComparableTransactionPrefix, is_different_transaction
from kingbus.relay.source.choice.flavors import create_server_gtid_comparer
from kingbus.relay.source.choice.history import (
    DivergenceKind,
    SourceHistoryDivergedError,
    describe_divergence_remedies,
    differing,
    divergence_to_problem,
    get_divergence_kind,
)
from kingbus.relay.source.choice.probe import build_transaction_fetch_request
from kingbus.relay.state.contents import copy_protobuf_message
from tests.support.decisions import as_source
from tests.support.events import OLD
from tests.support.mariadb_events import some_of_everything
from tests.support.source.samples import OWN, sample
from tests.support.source.server_info import OTHER, gtids, mariadb_info, source_info
from tests.support.source.server_info import UUID as SOURCE

KNOWN = ReceiverSession(source_uuid=SOURCE, epoch=1)


@pytest.mark.parametrize(
    ("executed", "owned", "lost"),
    [
        (f"{SOURCE}:1-9", "", ""),
        (f"{SOURCE}:1-12", "", f"{SOURCE}:10-12"),
        (f"{SOURCE}:1-12", f"{SOURCE}:10-12", ""),  # it waits for the relay to acknowledge them
        (f"{SOURCE}:1-9,{OTHER}:1-5", "", ""),  # it lags behind its own source
        (f"{SOURCE}:1-12:x:1-2", "", f"{SOURCE}:10-12:x:1-2"),
    ],
)
def test_missing_gtids_count_as_lost_only_if_the_source_itself_wrote_them(executed: str, owned: str, lost: str) -> None:
    """Only that is lost; what others wrote may yet come."""
    now = source_info(gtid_owned=gtids(owned) if owned else GtidSet())
    assert create_server_gtid_comparer(now).find_irrecoverable_gtids(gtids(executed), KNOWN) == (
        gtids(lost) if lost else GtidSet()
    )


def test_empty_gtid_set_after_reset_master_is_not_yet_treated_as_data_loss() -> None:
    """Between RESET BINARY LOGS AND GTIDS and SET GLOBAL gtid_purged."""
    assert not create_server_gtid_comparer(source_info(gtid_executed=GtidSet())).find_irrecoverable_gtids(
        gtids(f"{SOURCE}:1-12"), KNOWN
    )
    assert create_server_gtid_comparer(source_info(gtid_executed=gtids(f"{SOURCE}:1"))).find_irrecoverable_gtids(
        gtids(f"{SOURCE}:1-12"), KNOWN
    )


def test_gtids_missing_on_a_rebuilt_former_source_do_not_count_as_lost() -> None:
    """One that was a source before, and is built anew as a replica."""
    present = ReceiverSession(source_uuid=OTHER)
    assert not create_server_gtid_comparer(source_info()).find_irrecoverable_gtids(gtids(f"{SOURCE}:1-12"), present)
    assert not create_server_gtid_comparer(source_info()).find_irrecoverable_gtids(gtids(f"{SOURCE}:1-12"), None)


@pytest.mark.parametrize(
    ("executed", "lost"),
    [
        ("0-1-90", ""),
        ("0-1-95", "0-1-91..95"),
        ("0-2-125", ""),  # another server's
        ("7-1-3", ""),  # the domain was deleted at the source
    ],
)
def test_missing_mariadb_gtids_count_as_lost_if_they_have_the_sources_server_id(executed: str, lost: str) -> None:
    """A domain that is gone altogether lost nothing."""
    now = mariadb_info(server_id=1)
    known = ReceiverSession(source_uuid="mariadb-server-1")
    assert create_server_gtid_comparer(now).find_irrecoverable_gtids(gtids(executed), known) == (
        gtids(lost) if lost else GtidSet()
    )


@pytest.mark.parametrize(
    ("has", "lost"),
    [
        ("0-1-95,0-2-98", "0-1-96..97"),
        ("0-1-95,0-2-97", "0-1-96..97"),
        ("0-1-95,0-2-96", ""),  # another one may yet be waited for
        ("0-1-97,0-2-98", ""),
        ("0-1-95,1-2-200", ""),
    ],
)
def test_gtids_skipped_by_a_prematurely_promoted_mariadb_server_count_as_lost(has: str, lost: str) -> None:
    """Its own numbers have passed those that it lacks, and they only rise in a domain."""
    now = mariadb_info(server_id=2, server_uuid="mariadb-server-2", gtid_executed=gtids(has))
    before = ReceiverSession(source_uuid="mariadb-server-1")
    told = as_source(now, gtids("0-1-97"), known=before).differs
    assert (GtidSet.decode(told.lost) if told else GtidSet()) == (gtids(lost) if lost else GtidSet())
    assert told is None or "in place of some that the relay has" in told.reason


def test_last_gtid_written_by_a_server_is_found_for_each_tag_and_domain() -> None:
    """What others wrote behind it does not matter."""
    had = gtids(f"{SOURCE}:1-5:7-9:x:1-2,{OTHER}:1-50")
    assert create_server_gtid_comparer(source_info()).list_last_locally_written_gtids(had) == [
        (OWN, "", 9),
        (OWN, "x", 2),
    ]
    had = gtids("0-1-90,0-2-95,3-1-4,7-1-3")
    now = mariadb_info(server_id=1, gtid_executed=gtids("0-1-90,0-2-95,3-1-4"))
    assert create_server_gtid_comparer(now).list_last_locally_written_gtids(had) == [
        (make_domain_server_key(0, 1), "", 90),
        (make_domain_server_key(3, 1), "", 4),
    ]


def test_lagging_galera_node_sharing_the_sources_server_id_has_no_lost_gtids() -> None:
    """So one that lags lost nothing, and what another wrote there cannot be told apart."""
    known = ReceiverSession(source_uuid="mariadb-server-1")
    had, now = gtids("0-1-95"), gtids("0-1-90")
    assert create_server_gtid_comparer(mariadb_info(server_id=1, gtid_executed=now)).find_irrecoverable_gtids(
        had, known
    )
    assert not create_server_gtid_comparer(
        mariadb_info(server_id=1, gtid_executed=now, is_galera=True)
    ).find_irrecoverable_gtids(had, known)


def test_transaction_sampled_for_the_divergence_check_reports_its_gtid() -> None:
    """Of MySQL and of MariaDB."""
    assert sample().gtid == (OWN, "", 3)
    assert str(sample()) == f"{SOURCE}:3"


def stamped(original: int, immediate: int | None = None) -> ComparableTransactionPrefix:
    """A GTID event with these times of commit."""
    event = bytearray(sample(OLD).event[:44])
    event += bytes(61 - len(event)) if len(event) < 61 else b""
    event[4] = 33
    first = original if immediate is None else immediate
    flag = 0 if immediate is None else 1 << 55
    event[61:] = (first | flag).to_bytes(7, "little")
    if immediate is not None:
        event += original.to_bytes(7, "little")
    return ComparableTransactionPrefix(event=bytes(event) + b"\xfc\x00\x01")


def test_original_commit_timestamp_is_parsed_with_or_without_an_immediate_timestamp() -> None:
    """Told once where both times are one, else behind the server's own."""
    assert stamped(17).original_commit_microseconds == stamped(17, immediate=99).original_commit_microseconds == 17


@pytest.mark.parametrize(
    ("stored", "found", "is_origin", "other"),
    [
        (stamped(17), stamped(17), True, False),
        (stamped(17), stamped(18), True, True),
        (stamped(17), stamped(17, immediate=99), False, False),  # a replica's own event of it
        (stamped(17), stamped(17, immediate=99), True, False),  # it got the transaction back
        (stamped(17), stamped(18, immediate=99), False, True),
        (sample(OLD), sample(OLD, created=1_800_000_000), True, True),
        (sample(OLD), sample(OLD, created=1_800_000_000), False, False),  # only its content can tell
    ],
)
def test_divergence_is_detected_by_comparing_one_sampled_transaction(
    stored: ComparableTransactionPrefix, found: ComparableTransactionPrefix, is_origin: bool, other: bool
) -> None:
    """The server it came from has it byte for byte, others have the time of the commit."""
    assert is_different_transaction(stored, found, is_origin=is_origin) is other


def test_divergence_check_samples_only_transactions_still_in_the_sources_binlogs() -> None:
    """Not what it purged or lacks, but what it is committing."""
    now = source_info(gtid_owned=gtids(f"{SOURCE}:10"), has_semi_sync=True)
    assert [
        number for number in range(1, 13) if create_server_gtid_comparer(now).has_gtid_in_binlog((OWN, "", number))
    ] == [*range(3, 11)]


@pytest.mark.parametrize(("relayed", "is_purged"), [("1", True), ("1-2", True), ("1-3", False), ("3-5", False)])
def test_divergence_check_is_spared_only_if_the_server_has_purged_all(relayed: str, is_purged: bool) -> None:
    sets = create_server_gtid_comparer(source_info())
    assert sets.has_purged_all(gtids(f"{SOURCE}:{relayed}")) is is_purged


def test_divergence_check_requests_one_transaction_by_omitting_its_gtid_from_the_set() -> None:
    """By a set that lacks only it; the dump ends with the log."""
    request = build_transaction_fetch_request(sample().gtid, source_info(), gtids(f"{SOURCE}:1-3"), also=GtidSet())
    command, body = request.build_command(7)
    assert (request.after, command) == (None, 0x1E)
    assert body[:6] == bytes.fromhex("0100 07000000")
    assert body.endswith(gtids(f"{SOURCE}:1-2:4-9").encode())


def test_mariadb_divergence_check_requests_a_transaction_by_the_preceding_gtid() -> None:
    """The last GTID of the domain before it, whoever wrote it, and the end of the others."""
    events = [each.event for each in some_of_everything().events if each.event[4] == 162]
    stored = ComparableTransactionPrefix(event=events[-1][:-4])
    key, _, number = stored.gtid
    domain, server = split_domain_server_key(key)
    before = f"{domain}-77-{number - 1}"
    executed = gtids(f"{before},{domain}-{server}-{number}").subtract(gtids(f"{domain}-{server}-{number - 1}"))
    now = mariadb_info(gtid_executed=gtids(f"{domain}-{server}-{number + 5},5-1-7"), gtid_purged=GtidSet())
    request = build_transaction_fetch_request(stored.gtid, now, executed, also=GtidSet())
    command, body = request.build_command(7)
    assert str(request.after) == f"{before},5-1-7"
    assert (command, body[:6]) == (0x12, bytes.fromhex("04000000 0100"))


@pytest.mark.parametrize(
    ("suspects", "relayed", "purged", "start"),
    [
        ("5-2-7", "", "", ""),
        ("5-2-4..7", "", "", "5-2-3"),
        ("5-2-7", "5-1-4", "", "5-1-4"),
        ("5-2-7", "5-1-6", "", "5-1-4"),  # the server lacks what was given up
        ("5-2-7", "5-1-2", "5-1-3", "5-1-3"),
    ],
)
def test_mariadb_dump_begins_before_the_suspects_of_another_domain(
    suspects: str, relayed: str, purged: str, start: str
) -> None:
    event = next(each.event for each in some_of_everything().events if each.event[4] == 162)
    stored = ComparableTransactionPrefix(event=event[:-4])
    now = mariadb_info(gtid_executed=gtids("5-1-4,5-2-7,6-1-9"), gtid_purged=gtids(purged))
    request = build_transaction_fetch_request(stored.gtid, now, gtids(relayed), also=gtids(suspects))
    assert str(request.after) == f"{start},6-1-9".lstrip(",")


@pytest.mark.parametrize(
    ("executed", "gap"),
    [
        (f"{SOURCE}:1-7", f"{SOURCE}:8-9"),
        (f"{SOURCE}:1-9", ""),  # it has as many, and nothing that no replica has
        (f"{SOURCE}:1-12", ""),
        (f"{SOURCE}:1-7,{OTHER}:1", ""),
    ],
)
def test_gap_after_source_divergence_contains_only_gtids_the_relay_never_served(executed: str, gap: str) -> None:
    """Which is there only once the source has passed all that the relay gave out."""
    assert create_server_gtid_comparer(source_info()).find_gtids_after_divergence(gtids(executed), GtidSet()) == (
        gtids(gap) if gap else GtidSet()
    )


def test_a_diverged_source_need_not_have_what_was_given_up_before() -> None:
    executed, given_up = gtids(f"{SOURCE}:1-7,{OTHER}:1"), gtids(f"{OTHER}:1")
    found = create_server_gtid_comparer(source_info()).find_gtids_after_divergence(executed, given_up)
    assert found == gtids(f"{SOURCE}:8-9")


@pytest.mark.parametrize(
    ("executed", "gap"),
    [("0-1-100,5-1-7", "0-2-101..120"), ("0-2-120,5-1-7", ""), ("0-2-121,5-1-3", ""), ("0-1-90", "0-2-91..120,5-1-7")],
)
def test_gap_after_mariadb_divergence_contains_only_gtids_newer_than_the_relays(executed: str, gap: str) -> None:
    """Its replicas say how far they are, and not what they have."""
    found = create_server_gtid_comparer(mariadb_info()).find_gtids_after_divergence(gtids(executed), GtidSet())
    assert found == (gtids(gap) if gap else GtidSet())


def test_history_divergence_error_names_the_lost_gtids_and_each_remedy() -> None:
    """In one line, whoever shows it."""
    text = SourceHistoryDivergedError(differing(source_info(), DivergenceKind.LOST, gtids(f"{SOURCE}:4"))).explain()
    assert text.startswith("db:3306 no longer has transactions that the relay received from it: ")
    for way in ("source failover --to", "source start", f"source accept-gap {SOURCE}:4"):
        assert way in text


def test_mariadb_relay_position_is_the_last_gtid_in_log_order_not_the_highest() -> None:
    """Its source, a replica, wrote 4 to 9 itself; then the primary's 4 and 5 came."""
    had, position = GtidSet.parse("0-1-5,0-2-4..9"), MariadbGtidPosition.parse("0-1-5")
    primary = mariadb_info(gtid_executed=GtidSet.parse("0-1-12"))
    assert not create_server_gtid_comparer(primary).find_gtids_missing_at_server(had, None, position)
    assert not create_server_gtid_comparer(primary).find_irrecoverable_gtids(had, None, position)
    other = mariadb_info(gtid_executed=GtidSet.parse("0-1-4,0-2-9"))
    assert str(create_server_gtid_comparer(other).find_gtids_missing_at_server(had, None, position)) == "0-1-5..5"
    assert str(create_server_gtid_comparer(other).find_irrecoverable_gtids(had, None, position)) == "0-1-5..5"
    for purged, before, gap in (
        ("0-1-7", "", "0-1-6..7"),
        ("0-2-9", "", ""),
        ("0-3-2", "", ""),
        ("0-3-20", "0-3-20", ""),
    ):
        told = mariadb_info(gtid_purged=GtidSet.parse(purged), position=MariadbGtidPosition.parse("0-1-8"))
        assert str(create_server_gtid_comparer(told).find_purged_missing_gtids(had, GtidSet.parse(before))) == gap


@pytest.mark.parametrize("kind", DivergenceKind)
def test_divergence_recorded_by_an_older_release_gives_the_same_suggested_fixes(kind: DivergenceKind) -> None:
    record = differing(source_info(), kind, gtids(f"{OTHER}:4"))
    released, reworded = copy_protobuf_message(record), copy_protobuf_message(record)
    released.ClearField("kind")
    reworded.reason = "in other words"
    assert get_divergence_kind(released) == kind
    assert (
        describe_divergence_remedies(released)
        == describe_divergence_remedies(reworded)
        == describe_divergence_remedies(record)
    )


@pytest.mark.parametrize("is_managed", [False, True])
def test_only_the_owner_of_a_server_is_told_to_purge_its_transactions_without_gtids(is_managed: bool) -> None:
    record = differing(source_info(), DivergenceKind.WITHOUT_GTIDS, GtidSet())
    error = SourceHistoryDivergedError(record, is_managed=is_managed)
    for advice in (error.hint, divergence_to_problem(record, is_managed=is_managed).action):
        assert ("provider" in advice, "purge" in advice) == (is_managed, not is_managed)


def test_divergence_record_serializes_identically_on_the_previous_release() -> None:
    """Otherwise the members of a cluster that is being upgraded would have different digests."""
    file = descriptor_pb2.FileDescriptorProto(name="released.proto", syntax="proto3")
    message = file.message_type.add()
    HistoryDiffers.DESCRIPTOR.CopyToProto(message)
    assert message.field.pop().name == "kind"
    pool = descriptor_pool.DescriptorPool()
    pool.Add(file)
    released = message_factory.GetMessageClass(pool.FindMessageTypeByName(message.name))
    record = differing(source_info(), DivergenceKind.EMPTIED, gtids(f"{OTHER}:4"))
    record.channel, record.settled = 1, True
    data, kept = record.SerializeToString(deterministic=True), released()
    kept.CopyFrom(released.FromString(data))
    assert kept.SerializeToString(deterministic=True) == data


@pytest.mark.parametrize(
    ("errant", "executed", "relayed"),
    [
        ("2-2-3", "0-1-9", "2-2-3"),
        ("0-2-12", "0-1-9", ""),  # the numbers may have fallen
        ("0-2-12,2-2-3", "0-1-9,1-1-4", "2-2-3"),
        ("1-2-3", "0-1-9,1-1-4", ""),
        ("1-2-6", "0-1-9,1-1-4", ""),
        ("1-2-5..6", "0-1-9,1-2-4", "1-2-5..6"),
    ],
)
def test_mariadb_is_certain_to_send_errant_transactions_only_in_a_domain_of_their_own(
    errant: str, executed: str, relayed: str
) -> None:
    sets = create_server_gtid_comparer(mariadb_info())
    assert sets.select_relayed_gtids(gtids(errant), gtids(executed)) == gtids(relayed)
