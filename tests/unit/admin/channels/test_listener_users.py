"""Who may start a listener with the name of a user of the cluster."""

from kingbus.relay.accounts.users import build_user_record
from tests.support.admin.api_client import Browser
from tests.support.admin.fakes import Pair
from tests.support.admin.headers import ADMIN
from tests.support.admin.tokens import TOKENS


async def test_only_an_admin_can_give_the_listener_a_user_name_that_already_exists() -> None:
    """An operator would lift its REQUIRE and its channel, but may start such a listener again."""
    pair = Pair()
    browser = Browser(pair.n2, TOKENS)
    for name, role in (("shop", "replication"), ("ben", "operate")):
        user = {"name": name, "role": role, "password": "hunter2"}
        await browser.ask("POST", "/users", json=user, headers=ADMIN)
    operator = {"authorization": "Bearer ben:hunter2"}
    body = {"addr": "127.0.0.1:3390", "user": "shop", "password": "other"}
    for headers, status in ((operator, 403), (ADMIN, 200), (operator, 200)):
        reply = await browser.ask("PUT", "/binlog/server/start", json=body, headers=headers)
        assert reply.status_code == status, reply.text
        for server in pair.shared.state.servers.values():  # the fake listener stores no verifier
            server.users[0].CopyFrom(build_user_record("shop", "other"))
