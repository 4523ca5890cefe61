"""A user's tables and its account at the source, through the API of a follower."""

import json

import pytest

from kingbus.admin.users.capture import reencrypt_queries_as_passwords
from kingbus.admin.users.models import ChangeUsers
from kingbus.admin.users.plan import list_users_for_listener, plan_user_changes
from kingbus.base.pb.command_pb2 import Command, MemberAttributes, ServerConfig, SourceConfig, User
from kingbus.base.security.secrets import FORWARDING_PASSWORD_CIPHER_CONTEXT, ClusterKeyring
from kingbus.relay.accounts.users import build_user_record, user_from_stored_record
from kingbus.relay.state.command import encode_command
from tests.support.admin.api_client import Browser
from tests.support.admin.fakes import Pair

SECRET = "of-the-source"
QUERIES = {"queries_as": "reader", "queries_password": SECRET}
CDC = {"name": "cdc", "role": "replication", "tables": "shop.*, crm.customers", **QUERIES}


async def with_cdc() -> tuple[Pair, Browser]:
    pair = Pair()
    for command in (
        Command(source_config=SourceConfig(addresses=["source.invalid:3306"], user="repl")),
        Command(server_config=ServerConfig(member_id=pair.n1.node.id, users=[User(name="own")])),
    ):
        await pair.n1.node.propose(encode_command(command))
    browser = Browser(pair.n2)
    await browser.data("POST", "/users", CDC)
    return pair, browser


async def test_user_options_change_independently_and_query_password_is_never_shown() -> None:
    pair, browser = await with_cdc()
    assert pair.secret is not None
    for change, tables, password in (
        ({"new_password": True, "role": "read"}, ["shop.*", "crm.customers"], SECRET),
        ({"tables": ["a.b"]}, ["a.b"], SECRET),
        ({"queries_password": SECRET * 2}, ["a.b"], SECRET * 2),
        ({"all_tables": True}, [], SECRET * 2),
    ):
        reply = await browser.data("PUT", "/users", {"name": "cdc", **change})
        assert (reply["tables"], reply["queries_as"]) == (tables, "reader")
        stored = pair.shared.state.users["cdc"]
        assert pair.secret.open(stored.queries.password, FORWARDING_PASSWORD_CIPHER_CONTEXT) == password
        shown = [reply, await browser.data("GET", "/users"), await browser.data("GET", "/audit")]
        assert SECRET not in json.dumps(shown) + str(stored)
    await browser.data("PUT", "/users", {"name": "cdc", "no_queries": True})
    assert user_from_stored_record(pair.shared.state.users["cdc"]).query_forwarding_account is None


async def test_changes_that_would_bypass_a_users_restrictions_are_refused() -> None:
    pair, browser = await with_cdc()
    before = dict(pair.shared.state.users)
    listener = {"addr": "127.0.0.1:3390", "user": "cdc", "password": "x"}
    source = {"mysql_addr": "source.invalid:3306", "mysql_user": "reader"}
    for path, body, words in (
        ("/users", {"name": "cdc", "role": "operate"}, "both --tables"),
        ("/users", {"name": "cdc", "role": "admin", "all_tables": True}, "both --queries-as"),
        ("/users", {"name": "cdc", "tables": []}, "at least one table"),
        ("/users", {"name": "cdc", "tables": "shop"}, "write DB.TABLE"),
        ("/users", {"name": "cdc", "queries_as": "other"}, "needs queries_password"),
        ("/users", {"name": "cdc", **QUERIES, "queries_as": "repl"}, "cannot share"),
        ("/users", {"name": "own", "tables": "a.*"}, "listener's own"),
        ("/binlog/server/start", listener, "listener's own"),
        ("/binlog/syncer/config", source, "cannot share"),
    ):
        assert words in (await browser.refused("PUT", path, body))[1]
    assert pair.shared.state.users == before


async def test_users_table_filter_and_query_account_survive_grants_and_key_rotation() -> None:
    pair, _ = await with_cdc()
    state, new = pair.shared.state, ClusterKeyring.generate_random_key()
    cdc = user_from_stored_record(state.users["cdc"])
    grant = {"action": "grant", "users": [{"name": "cdc"}], "rights": ["monitor"]}
    changes = plan_user_changes(state, ChangeUsers.model_validate(grant)).changes
    assert changes is not None
    granted = user_from_stored_record(changes.users[0])
    assert (granted.tables, granted.query_forwarding_account) == (cdc.tables, cdc.query_forwarding_account)
    assert list_users_for_listener(state.users, [build_user_record("cdc", "configured")], 0) == [cdc]

    assert pair.secret is not None
    (sealed,) = reencrypt_queries_as_passwords(state.users.values(), new.with_decrypt_only_key(pair.secret))
    assert new.open(sealed.queries.password, FORWARDING_PASSWORD_CIPHER_CONTEXT) == SECRET
    assert user_from_stored_record(sealed) == cdc, "sessions go on"


@pytest.mark.parametrize(("version", "is_refused"), [(3, True), (20, True), (21, False)])
async def test_an_option_of_the_newest_format_is_refused_until_all_members_support_it(
    version: int, is_refused: bool
) -> None:
    """An old stored version, as after a restart of all members, holds back nothing else."""
    pair = Pair()
    browser = Browser(pair.n1)
    body = {"name": "cdc", "role": "replication", "tables": "a.b*", "accept_missing_tables": True}
    for member, announced in ((pair.n2.node.id, version), (99, 1)):  # The second was removed.
        attributes = MemberAttributes(member_id=member, command_version=announced)
        await pair.n1.node.propose(encode_command(Command(member_attributes=attributes)))
    await browser.data("POST", "/users", body | {"name": "plain"})
    answer = await browser.ask("POST", "/users", json=body | {"accept_cascades": True})
    assert ("later version of kingbus than n2 runs" in answer.text) == is_refused
    assert ("cdc" not in pair.shared.state.users) == is_refused


async def test_an_option_of_the_newest_format_is_not_sent_to_a_leader_of_the_last_release(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Such a leader would only say that it does not know a field."""
    monkeypatch.delattr("kingbus.admin.users.changes.UserOperations._send_change_to_leader")
    pair = Pair()
    attributes = MemberAttributes(member_id=pair.n1.node.id, command_version=20)
    await pair.n1.node.propose(encode_command(Command(member_attributes=attributes)))
    body = {"name": "cdc", "role": "replication", "tables": "a.b", "accept_missing_tables": True}
    answer = await Browser(pair.n2).ask("POST", "/users", json=body | {"accept_cascades": True})
    assert answer.json()["code"] == "member-too-old"


async def test_password_mistakenly_typed_in_the_user_name_is_never_stored_or_echoed() -> None:
    pair, browser = await with_cdc()
    typed, source = f"reader:{SECRET}", {"mysql_addr": "source.invalid:3306"}
    replies = []
    for method, path, body in (
        ("PUT", "/users", {"name": "cdc", "queries_as": typed, "queries_password": "other"}),
        ("POST", "/users", CDC | {"name": "new", "queries_as": f"a@b:{SECRET} x"}),
        ("POST", "/users", {"name": typed, "role": "read"}),
        ("DELETE", "/users", {"name": typed}),
        ("PUT", "/binlog/syncer/start", source | {"mysql_user": typed}),
        ("PUT", "/binlog/syncer/start", source | {"mysql_user": typed, "mysql_password": SECRET}),
        ("PUT", "/binlog/server/start", {"addr": "127.0.0.1:1", "user": typed, "password": SECRET}),
    ):
        reply = await browser.ask(method, path, json=body)
        assert reply.status_code == (404 if method == "DELETE" else 400), path
        replies.append(reply.text)
    await browser.ask("DELETE", "/users", json={"name": "cdc@fe80::1"})
    audit = json.dumps(await browser.data("GET", "/audit"))
    assert "reader:***" in audit
    assert "cdc@fe80::1" in audit
    assert SECRET not in audit + str(replies) + str(pair.shared.state)


@pytest.mark.parametrize(
    ("before", "after", "wider_by"),
    [
        ("a.b", "a.b,a.c", ["a.c"]),
        ("a.b", "", ["*.*"]),
        ("a.*,!a.x*", "a.*,!a.xy", ["a.x*"]),
        ("a.*,!a.x*", "a.*y", ["a.x*"]),
        ("a.*,!a.x*", "a.y*", []),
        ("a.*,!a.x", "a.b,a.c*", []),
        ("a.*,!a.x", "a.*,!*.x", []),
        ("*.*", "", []),
        ("", "a.b", []),
    ],
)
async def test_the_audit_names_a_list_that_gets_wider(before: str, after: str, wider_by: list[str]) -> None:
    browser, user = Browser(Pair().n2), {"name": "cdc", "accept_missing_tables": True}
    await browser.data("POST", "/users", user | {"role": "replication", "tables": before or None})
    await browser.data("PUT", "/users", user | {"tables": after or None, "all_tables": not after})
    lines = [each for each in await browser.data("GET", "/audit") if each["action"] == "widen the tables of user cdc"]
    assert [each["body"]["wider_by"] for each in lines] == wider_by
