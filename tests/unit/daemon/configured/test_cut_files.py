"""A configuration file that is cut off widens no user's tables."""

from contextlib import suppress

import pytest

from kingbus.admin.api.errors import ConflictError
from kingbus.base.errors import ConfigError
from kingbus.base.inputs.table_patterns import TablePatterns
from kingbus.daemon import config
from kingbus.daemon.configured.cut_files import ends_in_open_user, refuse_cut_tables

HEAD = "name: n\npeer-url: http://h:1\ndata-dir: d\nusers:\n- name: cdc\n  role: replication\n  password-file: p\n"
BEFORE = ("crm.*_public", "shop.*", "!shop.secret")


def read_accepted_tables(text: str, *, exists: bool = True) -> tuple[str, ...]:
    after = next((user.tables for user in config.parse_text(text).users), BEFORE)
    refuse_cut_tables("cdc", BEFORE, after, exists=exists, is_open=ends_in_open_user(text))
    return after


@pytest.mark.parametrize("exists", [True, False])
@pytest.mark.parametrize(
    "tables",
    [
        "\n  - crm.*_public\n  - shop.*\n  # Not this one:\n  - '!shop.secret'",
        "\n  - new.table\n  - shop.*\n  - '!shop.secret'",
        " crm.*_public,shop.*,!shop.secret",
        " [crm.*_public, shop.*, '!shop.secret']",
    ],
)
def test_no_cut_reveals_a_table(tables: str, exists: bool) -> None:
    whole = f"{HEAD}  tables:{tables}\n"
    read_accepted_tables(whole, exists=exists)
    for length in range(len(whole)):
        with suppress(ConfigError, ConflictError):
            accepted = TablePatterns.from_patterns(read_accepted_tables(whole[:length], exists=exists) or ["*.*"])
            assert not accepted.matches("shop", "secret"), whole[:length]
            assert not accepted.matches("crm", "private"), whole[:length]


@pytest.mark.parametrize(
    "rest",
    [
        '  tables: ["*.*"]\n',
        "  tables: [shop.*]\n",
        "  tables:\n  - shop.*\n...\n",
        "  tables:\n  - shop.*\napply-changes: true\n",
        "  tables:\n  - crm.*_public\n",
        "  tables:\n  - shop.*\n  - '!shop.secret'\n  - hr.*\n",
    ],
)
def test_a_change_on_purpose_is_accepted(rest: str) -> None:
    assert read_accepted_tables(HEAD + rest) != BEFORE


def test_a_complete_file_may_bring_a_removed_user_back_without_a_list() -> None:
    assert read_accepted_tables(f"{HEAD}...\n", exists=False) == ()
    with pytest.raises(ConflictError, match="has vanished"):
        read_accepted_tables(f"{HEAD}...\n")
