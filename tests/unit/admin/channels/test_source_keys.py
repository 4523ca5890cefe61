"""The settings of a source, key by key."""

import shlex

import pytest

from kingbus.admin.channels import source_keys
from kingbus.base.pb.command_pb2 import SourceConfig, TlsOptions

HELD = source_keys.list_values(SourceConfig(addresses=["a:1", "b:1"], user="repl", mode="gtid", start_from="earliest"))


def merge(wanted, *changed, held=HELD, source="a:1", has_files=True):
    """Return what differs from `held` afterwards."""
    merged = source_keys.merge_values(HELD | wanted, held, changed, source=source, has_files=has_files)
    return {key: value for key, value in merged.items() if value != held[key]}


def test_every_setting_of_a_file_has_a_key():
    config = SourceConfig(
        addresses=["a:1", "b:1", "c:1"],
        user="u",
        semi_sync=True,
        server_id=7,
        server_uuid="11111111-1111-1111-1111-111111111111",
        start_from="now",
        mode="position",
        flavor="mysql",
        tls=TlsOptions(mode="verify-ca", ca="/ca", cert="/cert", key="/key"),
        compression="zstd",
        connect_timeout=5,
        follow="any",
        login="aws-iam",
        aws_region="eu-west-1",
    )
    assert source_keys.build_config(source_keys.list_values(config)) == config
    of_the_relay = {"channel", "started", "password", "trial", "semi_sync_awaits_founders", "awaits_gtids", "hosting"}
    assert {field.name for field, _ in config.ListFields()} | of_the_relay == {*config.DESCRIPTOR.fields_by_name}


def test_a_changed_key_undoes_no_failover_and_no_command():
    held = HELD | {"addr": "b:1", "addrs": "a:1", "user": "other"}
    assert merge({"compression": "zstd"}, "compression", held=held, source="b:1") == {"compression": "zstd"}


@pytest.mark.parametrize("source", ["b:1", "unlisted:1"])
def test_other_candidates_keep_the_source(source):
    assert merge({"addrs": "c:1"}, "addrs", source=source) == {"addr": source, "addrs": "a:1,c:1"}


def test_a_new_first_address_replaces_the_list():
    assert merge({"addr": "green:1", "addrs": ""}, "addr") == {"addr": "green:1", "addrs": ""}


def test_auto_chooses_again_only_while_the_relay_is_empty():
    wanted, held = (
        {"addr": "c:1", "mode": "auto", "start-from": ""},
        HELD | {"mode": "position", "start-from": "b.000003"},
    )
    assert merge(wanted, "addr", "mode", held=held) == {"addr": "c:1"}
    assert merge(wanted, "addr", held=held, has_files=False) == wanted
    assert merge(wanted | {"user": "u"}, "user", held=held, has_files=False) == {"user": "u"}


def test_what_is_left_to_the_relay_does_not_differ():
    held = HELD | {"mode": "position", "start-from": "b.000003", "flavor": "mysql"}
    assert source_keys.find_differing_keys(HELD | {"mode": "auto", "start-from": ""}, held, has_files=False) == []
    assert source_keys.find_differing_keys(HELD, held, has_files=False) == ["start-from", "mode"]
    assert source_keys.find_differing_keys(HELD, held, has_files=True) == ["mode"]


@pytest.mark.parametrize(
    ("keys", "switches", "expected"),
    [
        (["semi-sync"], False, ["set --no-semi-sync"]),
        (["user", "tls.ca"], False, ["stop", "set --user repl --tls-ca '' --password-file '/a b'", "start"]),
        (["addr", "tls.mode"], True, ["failover --to a:1", "stop", "set --addr a:1,b:1 --tls preferred", "start"]),
    ],
)
def test_the_commands_name_only_the_keys_that_differ(keys, switches, expected):
    text = source_keys.format_commands(HELD, keys, switches=switches, password_file="/a b")
    assert [shlex.split(each)[2:] for each in text.split("`")[1::2]] == [shlex.split(each) for each in expected]
