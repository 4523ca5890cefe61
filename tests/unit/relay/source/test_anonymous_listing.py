"""What a listing of a new server's events says about its anonymous transactions."""

from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.protocol.providers import Provider
from kingbus.relay.source.choice.anonymous_part import GTIDS_IN_A_ROW, AnonymousPartFinder, ListedEvent

BLUE, GREEN = "aaaaaaaa-aaaa-aaaa-aaaa-aaaaaaaaaaaa", "bbbbbbbb-bbbb-bbbb-bbbb-bbbbbbbbbbbb"
ROWS, HEARTBEAT = ("Table_map", "table_id: 9 (shop.t)"), ("Table_map", "table_id: 8 (mysql.rds_heartbeat2)")


def follow(*transactions, early=""):
    finder = AnonymousPartFinder(own_id=2, early=GtidSet.parse(early), provider=Provider.RDS)
    for position, (origin, gtid, *events) in enumerate(transactions):
        first = "Gtid" if gtid else "Anonymous_Gtid", f"SET @@SESSION.GTID_NEXT= '{gtid or 'ANONYMOUS'}'"
        for kind, info in first, ("Query", "BEGIN"), *events:
            finder.take(ListedEvent("bin.000001", position, kind, origin, position + 1, info))
    return finder


def test_only_own_changes_are_named():
    part = follow(
        (1, "", ("Table_map", "table_id: 7 (shop.blue)")),
        (2, "", HEARTBEAT),
        (2, "", ("Query", "use `mysql`; UPDATE rds_heartbeat2 SET value = 1")),
        (2, "", HEARTBEAT, ROWS),
        (2, "", ("Query", "use `shop`; ALTER TABLE t ADD c INT /* xid=5 */")),
    ).result()
    assert part.changes == ("rows of shop.t", "ALTER TABLE shop.t")
    assert part.has_anonymous_changes


def test_gtids_belong_to_the_part_only_before_its_last_anonymous_transaction():
    part = follow((2, f"{GREEN}:1", HEARTBEAT), (2, f"{GREEN}:2", ROWS), (1, ""), (2, f"{GREEN}:3", ROWS)).result()
    assert (str(part.gtids), str(part.harmless_gtids)) == (f"{GREEN}:1-2", f"{GREEN}:1")
    assert (part.end, part.has_anonymous_changes) == (("bin.000001", 3), False)


def test_listing_ends_after_many_gtids_unless_the_source_wrote_them_before_the_change():
    many = [(1, f"{BLUE}:{number + 1}") for number in range(GTIDS_IN_A_ROW)]
    early = f"{BLUE}:1-{GTIDS_IN_A_ROW}"
    assert follow(*many, early=early).has_seen_enough
    assert follow((1, ""), *many).has_seen_enough
    assert not follow((1, ""), *many, early=early).has_seen_enough
