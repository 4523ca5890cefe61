"""The address book that a proxy keeps for the nodes."""

import pytest
from hypothesis import given, seed, strategies

from kingbus.failover.node.proxies.primary_reads import Verdict
from kingbus.failover.node.proxies.primary_watch import NOBODY, Answer, choose_answer
from kingbus.failover.node.proxies.routes import BOOK_CHARACTERS_MAX, Book, Follower, Location

DB1, DB2, DB4 = "db1:3306", "db2:3306", "db4:3306"
LISTED = {DB1: "DB1:3306", DB2: DB2}
BOOK = f"same/{DB1}=10.0.0.1/{DB2}=10.0.0.2"
LOCATIONS = {DB1: Location(("10.0.0.1",)), DB2: Location(("10.0.0.2",))}


def answer(primary, locations, *, known=DB2, book=BOOK, **said):
    verdict = Verdict(primary, locations=LOCATIONS | locations)
    return choose_answer(verdict, LISTED, known, Follower(book=Book.parse(book), **said))


def test_nothing_is_repeated_that_the_proxy_has():
    assert answer(DB2, {}, route=f"{DB2}/listed/10.0.0.2/3306") == Answer(DB2)
    assert answer(DB1, {}) == Answer("DB1:3306", route="DB1:3306/listed/10.0.0.1/3306")


@pytest.mark.parametrize("ips", [(), ("192.168.0.2",)])
def test_a_node_on_the_primarys_machine_passes_on_what_the_others_have_told(ips):
    found = answer(DB2, {DB2: Location(ips, is_own_machine=True)}, book=BOOK.replace("=10.0.0.2", "=~10.0.0.22"))
    assert found == Answer(DB2, route=f"{DB2}/moved/10.0.0.22/3306")


def test_a_machines_own_address_is_told_only_if_there_is_no_other():
    assert answer(DB4, {DB4: Location(("10.0.0.4",), is_own_machine=True)}).route == f"{DB4}/new/10.0.0.4/3306"
    assert answer(DB4, {DB4: Location((), is_own_machine=True)}).primary == NOBODY
    assert answer(DB4, {DB4: Location((), is_own_machine=True)}, known=DB4).primary == DB4


def test_a_listed_server_that_returns_after_its_retirement_has_moved():
    retired = Follower(book=Book.parse(BOOK)).updated_book({DB1: LOCATIONS[DB1]}, LISTED, DB1)
    assert answer(DB2, {DB2: Location(("10.0.0.22",))}, book=retired.format()).route == f"{DB2}/moved/10.0.0.22/3306"


@pytest.mark.parametrize(
    ("ip", "machine", "now", "is_apart"),
    [
        ("10.0.0.1", "app", ("10.0.0.1",), False),
        ("10.1.0.1", "app", ("10.0.0.1", "10.1.0.1"), False),
        ("10.0.0.1", "app", ("10.0.0.11",), False),
        ("127.0.1.1", "other-name", ("10.0.0.1",), False),
        ("127.0.0.1", "db1.lan", ("10.0.0.1",), False),
        ("127.0.0.1", "app", ("10.0.0.1",), True),
        ("192.0.2.1", "app", ("10.0.0.1",), True),
    ],
)
def test_a_proxy_is_apart_if_it_has_dialled_another_address_than_the_nodes(ip, machine, now, is_apart):
    follower = Follower(book=Book.parse(BOOK), dialled=(DB1, ip), machine=machine)
    assert follower.updated_book({DB1: Location(now)}, LISTED, DB1).is_apart == is_apart


@pytest.mark.parametrize("db1", [{}, {DB1: Location(())}, {DB1: Location(("10.0.0.1",), is_own_machine=True)}])
def test_a_node_without_the_addresses_of_the_dialled_server_leaves_a_proxy_its_primary(db1):
    """The proxy has dialled the second address of db1, which is then retired, or is this node's machine."""
    book = Book.parse(f"{BOOK}/{DB4}=10.0.0.4")
    follower = Follower(book=book, route=f"{DB4}/new/10.0.0.4/3306", dialled=(DB1, "fd00::1"))
    verdict = Verdict(DB4, locations={DB4: Location(("10.0.0.4",)), **db1})
    assert choose_answer(verdict, LISTED, DB4, follower) == Answer(DB4)


def test_a_full_book_has_the_primary_and_settles():
    many = {f"server-{number}.example.com:3306": Location((f"10.0.1.{number}",)) for number in range(250)}
    primary = max(many)
    first = answer(primary, many, book="")
    assert len(first.book) <= BOOK_CHARACTERS_MAX and first.route.startswith(primary)
    assert answer(primary, many, book=first.book, known=primary, route=first.route) == Answer(primary)


@seed(1)
@given(strategies.text("/=~:.% \r\n10db236same"), strategies.text())
def test_no_text_of_a_client_gets_into_a_header(book, dialled):
    found = answer(DB1, {}, book=f"same/{DB1}={book}", dialled=(DB1, dialled))
    assert all(each.isascii() and each.isprintable() and " " not in each for each in found)
