"""The configuration's `users`."""

import pytest

from kingbus.base.errors import ConfigError
from kingbus.daemon import config

NODE = "name: n\npeer-url: http://h:1\ndata-dir: d\n"
USER = "name: cdc, role: replication, password-file: p"


@pytest.mark.parametrize("tables", ["'shop.*,!shop.drafts'", "[shop.*, '!shop.drafts']"])
def test_tables_are_a_list_or_the_text_of_the_option(tables: str) -> None:
    [user] = config.parse_text(f"{NODE}users: [{{{USER}, tables: {tables}}}]").users
    assert user.tables == ("shop.*", "!shop.drafts")


@pytest.mark.parametrize(
    ("users", "key"),
    [
        ("{name: cdc, role: read}", "0.password-file"),
        ("{name: 'a b', role: read, password-file: p}", "0.name"),
        (f"{{{USER}}}, {{{USER}}}", "1.name"),
        (f"{{{USER}, tables: []}}", "0.tables"),
        (f"{{{USER}, tables: }}", "0.tables"),
        (f"{{{USER}, queries-as: snap}}", "0.queries-password-file"),
        (f"{{{USER}, queries-login: aws-iam}}", "0.queries-as"),
        (f"{{{USER}, queries-as: snap, queries-login: aws-iam, queries-password-file: q}}", "0.queries-password-file"),
    ],
)
def test_a_mistake_is_named_by_its_key(users: str, key: str) -> None:
    with pytest.raises(ConfigError) as raised:
        config.parse_text(f"{NODE}users: [{users}]")
    assert [each.key for each in raised.value.problems] == [f"users.{key}"]
