"""What all clients together may hold."""

import pytest

from kingbus.mysql.protocol import memory
from kingbus.mysql.protocol.errors import ClientMemoryExceededError
from kingbus.mysql.protocol.memory import ClientMemoryLimiter, Share, text_memory_size
from kingbus.mysql.protocol.resultset import Column, ResultSet
from kingbus.mysql.protocol.server import ServerConnection
from tests.support.mysql.logins import logged_in


def test_client_over_the_shared_memory_limit_gets_error_4081() -> None:
    """With error 4081; the others go on, and what goes away gives all back."""
    account = ClientMemoryLimiter(all_max=100)
    shares = [Share(account) for _ in range(3)]
    for share in shares:
        share.set_reserved_bytes(30)

    with pytest.raises(ClientMemoryExceededError) as caught:
        shares[0].set_reserved_bytes(50)
    assert caught.value.code == 4081
    shares[0].set_reserved_bytes(40)
    shares[0].set_reserved_bytes(10)
    shares[1].set_reserved_bytes(50)
    for share in shares:
        share.set_reserved_bytes(0)
    assert account.held == 0
    Share(account).set_reserved_bytes(70)
    assert account.held == 0


def test_text_size_accounts_for_wide_unicode_characters() -> None:
    """One letter of four bytes makes all of them so."""
    assert text_memory_size("a" * 1000) == 1000
    assert text_memory_size("a" * 1000 + "😀") > 4000


def half_sent(conn: ServerConnection, size: int) -> None:
    """A command of which the last byte is missing."""
    conn.receive_data((size + 1).to_bytes(3, "little") + b"\0" + bytes(size))
    conn.next_event()


def test_partial_packets_and_unsent_replies_count_against_the_memory_budget(monkeypatch: pytest.MonkeyPatch) -> None:
    """A packet until it is whole, an answer until the client is heard again."""
    before = memory.GLOBAL_CLIENT_MEMORY_LIMITER.held
    monkeypatch.setattr(memory.GLOBAL_CLIENT_MEMORY_LIMITER, "_all_max", before + 300_000)
    one, other, third = logged_in(), logged_in(), logged_in()
    half_sent(one, 200_000)
    assert memory.GLOBAL_CLIENT_MEMORY_LIMITER.held >= before + 200_000
    with pytest.raises(ClientMemoryExceededError) as caught:
        half_sent(other, 200_000)
    assert other.build_error_response(caught.value)[3] == 1

    large = ResultSet(columns=[Column(name="a")], rows=[["x" * 200_000]])
    third.receive_data(b"\x01\0\0\0\x0e")
    third.next_event()
    with pytest.raises(ClientMemoryExceededError):
        third.build_result_set_response(large)
    one.receive_data(b"\0")
    one.next_event()
    third.build_result_set_response(large)
    assert memory.GLOBAL_CLIENT_MEMORY_LIMITER.held >= before + 200_000
    third.next_event()
    assert memory.GLOBAL_CLIENT_MEMORY_LIMITER.held < before + 1000
