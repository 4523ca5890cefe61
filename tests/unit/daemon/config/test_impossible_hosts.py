"""A host that cannot exist is refused where it is entered, and harmless where it is stored."""

import pytest

from kingbus.admin.api import schema
from kingbus.admin.api.errors import BadRequestError
from kingbus.admin.channels import models
from kingbus.admin.channels.source_change import apply_change_source_sql, merge_source_change
from kingbus.admin.members.models import AddMember, RemoveMember, ReplaceMember, UpdateMember
from kingbus.base.inputs.addresses import INVALID_HOST_MESSAGE, is_valid_host
from kingbus.base.membership.member import normalize_url
from kingbus.base.pb.command_pb2 import SourceConfig
from kingbus.cli.common.option_values import parse_server_url
from kingbus.cli.common.outcomes import UsageError
from kingbus.daemon import config
from tests.support.config_files import MINIMAL, problems

ADDRESS = "a..b:9590"
URL = f"http://{ADDRESS}"
STORED = SourceConfig(addresses=["db1:3306", ADDRESS], user="u")


def test_host_names_are_checked_for_valid_syntax() -> None:
    assert all(map(is_valid_host, ["db_1", "a.b.", "*", "fe80::1%eth0", "bücher.example", "x" * 63]))
    assert not any(map(is_valid_host, ["a..b", ".a", "x" * 64, "a." * 127 + "a", "a\0b"]))


@pytest.mark.parametrize(
    ("body", "fields"),
    [
        (AddMember, {"name": "n", "peer_url": URL}),
        (AddMember, {"name": "n", "peer_url": "http://n:1", "admin_url": URL}),
        (UpdateMember, {"name": "n", "new_peer_url": URL}),
        (ReplaceMember, {"name": "n", "new_name": "m", "peer_url": URL}),
        (models.StartSource, {"mysql_addr": ADDRESS}),
        (models.ChangeStoredSource, {"mysql_addrs": ["db1:3306", ADDRESS]}),
        (models.Failover, {"to": ADDRESS}),
    ],
)
def test_api_requests_with_an_invalid_host_name_are_refused(body: type[schema.Body], fields: dict[str, object]) -> None:
    with pytest.raises(ValueError, match=INVALID_HOST_MESSAGE):
        body.model_validate(fields)


def test_statements_and_options_with_an_invalid_host_name_are_refused() -> None:
    with pytest.raises(BadRequestError, match=INVALID_HOST_MESSAGE):
        apply_change_source_sql(STORED, models.ChangeSource(host="c..d"))
    with pytest.raises(UsageError, match=f"--source: {INVALID_HOST_MESSAGE}"):
        parse_server_url(f"mysql://u@{ADDRESS}", "--source", password="")


@pytest.mark.parametrize(
    "keys",
    [
        {"peer_url": URL},
        {"admin_url": URL},
        {"initial_cluster": f"n1={MINIMAL['peer-url']},n2={URL}"},
        {"source": {"addr": ADDRESS, "user": "u"}},
        {"source": {"addrs": [ADDRESS], "user": "u"}},
        {"server": {"advertise": "a..b"}},
    ],
)
def test_configurations_with_an_invalid_host_name_are_refused(keys: dict[str, object]) -> None:
    (problem,) = problems(**keys).values()
    assert INVALID_HOST_MESSAGE in problem


def test_settings_stored_with_an_invalid_host_name_can_still_be_changed_or_removed() -> None:
    assert normalize_url(URL) == RemoveMember(name="n", peer_url=URL).peer_url == URL
    assert ADDRESS in merge_source_change(STORED, models.ChangeStoredSource(semi_sync=True)).addresses
    assert ADDRESS in apply_change_source_sql(STORED, models.ChangeSource(password="new")).addresses
    spare = config.parse(MINIMAL | {"source": {"addrs": list(STORED.addresses), "user": "u"}})
    assert list(spare.warnings()) == [f"source.addrs: {ADDRESS}: {INVALID_HOST_MESSAGE}"]
