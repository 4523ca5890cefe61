"""The order in which proxies get their turn."""

import socket

import trio

from kingbus.admin.http.pacing import DrainingListener, Turnstile


async def test_the_newest_passes_first_and_those_who_give_up_block_nobody(autojump_clock):
    turnstile, passed = Turnstile(10), []

    async def arrive(number, patience):
        await trio.sleep(number)
        with trio.move_on_after(patience):
            await turnstile.wait_for_turn()
            passed.append(number)

    async with trio.open_nursery() as nursery:
        for number, patience in enumerate((99, 7, 99, 1, 99, 99)):
            nursery.start_soon(arrive, number, patience)
    await arrive(6, 99)
    assert passed == [0, 5, 4, 2, 6]


async def test_abandoned_handshakes_are_dropped_but_a_half_closed_request_is_not():
    opened = socket.create_server(("127.0.0.1", 0))
    for data in [b"\x16", b""] * 20 + [b"GET"]:
        with socket.create_connection(opened.getsockname()) as client:
            client.sendall(data)
    async with DrainingListener(opened) as listener, await listener.accept() as stream:
        assert await stream.receive_some() == b"GET"
