"""Logins to servers that an operator names."""

from functools import partial

import pytest
import trio

from kingbus.base.security.secrets import Secret
from kingbus.mysql.servers.client import open_mysql_connection
from kingbus.mysql.servers.errors import SourceRefusedError
from tests.support.password_asker import PasswordAsker


@pytest.mark.parametrize("plugin", ["mysql_clear_password", "dialog"])
async def test_admin_login_refuses_a_request_for_the_password_in_clear_text(plugin: str) -> None:
    """It is often that of a restored server's root."""
    asker = PasswordAsker(plugin)
    with trio.fail_after(20):
        async with trio.open_nursery() as nursery:
            address = await nursery.start(asker.run)
            log_in = partial(
                open_mysql_connection,
                address,
                user="root",
                password=Secret("sesame"),
                is_trusted=True,
                connect_seconds=10,
                read_seconds=10,
                write_seconds=10,
            )
            with pytest.raises(SourceRefusedError, match="in clear text"):
                await trio.to_thread.run_sync(log_in)
    assert asker.received
    assert b"sesame" not in asker.received
