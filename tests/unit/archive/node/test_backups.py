"""Noted backups over HTTP: through any member, repeated without harm, refused with a reason."""

import pytest

from kingbus.base.pb.command_pb2 import ReceiverSession, SourceConfig
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.relay.state.backups import BACKUPS_MAX, RegisteredBackup
from kingbus.relay.state.source_variables import PRE_GTID_MODE_GTIDS_KEY
from tests.support.admin.api_client import Browser
from tests.support.admin.fakes import Pair

UUID = "3e11fa47-71ca-11e1-9e33-c80aa9429562"
OTHER = "4e11fa47-71ca-11e1-9e33-c80aa9429562"
SUNDAY = {"name": "sunday", "gtids": f"{UUID}:1-100"}


@pytest.fixture
def pair() -> Pair:
    made = Pair()
    made.shared.state.executed = GtidSet.parse(f"{UUID}:1-500")
    return made


@pytest.mark.parametrize("asked", ["n1", "n2"])
async def test_backup_records_can_be_added_replaced_and_deleted(pair: Pair, asked: str) -> None:
    """The same one again is replaced."""
    browser = Browser(getattr(pair, asked))
    assert await browser.data("GET", "/backups") == []
    await browser.data("POST", "/backups", SUNDAY)
    (noted,) = await browser.data("POST", "/backups", SUNDAY | {"gtids": f"{UUID}:1-7"})
    assert (noted["name"], noted["gtids"]) == ("sunday", f"{UUID}:1-7")
    assert noted["time"].endswith("Z")
    assert await browser.data("GET", "/backups") == [noted]
    assert await browser.data("DELETE", "/backups", {"name": "sunday"}) == []
    status, message = await browser.refused("DELETE", "/backups", {"name": "sunday"})
    assert (status, message) == (404, "no such backup: sunday")


@pytest.mark.parametrize(
    ("body", "status", "told"),
    [
        ({"name": "sunday"}, 400, "gtids is required"),
        ({"name": "two words", "gtids": f"{UUID}:1"}, 400, "name must be 1 to 64"),
        ({"name": "sunday", "gtids": "nonsense"}, 400, "GTID set"),
        ({"name": "sunday", "gtids": ","}, 400, "GTID set"),
        ({"name": "sunday", "gtids": f"{OTHER}:1-5"}, 409, "no transaction of this relay's"),
    ],
)
async def test_invalid_backups_are_refused(pair: Pair, body: dict[str, str], status: int, told: str) -> None:
    found, message = await Browser(pair.n2).refused("POST", "/backups", body)
    assert (found, told in message) == (status, True), message


async def test_the_number_of_backups_is_limited(pair: Pair) -> None:
    backup = RegisteredBackup(GtidSet.parse(f"{UUID}:1"), 1)
    pair.shared.state.backups = {f"b{number}": backup for number in range(BACKUPS_MAX)}
    status, message = await Browser(pair.n1).refused("POST", "/backups", SUNDAY)
    assert (status, str(BACKUPS_MAX) in message) == (409, True)
    assert len(await Browser(pair.n1).data("GET", "/backups")) == BACKUPS_MAX


async def test_backup_is_flagged_when_the_binlogs_it_needs_are_purged(pair: Pair) -> None:
    """What was purged and is not in the archive either cannot be applied to it."""
    pair.shared.state.purged = GtidSet.parse(f"{UUID}:1-50")
    browser = Browser(pair.n1)
    await browser.data("POST", "/backups", SUNDAY | {"name": "late"})
    noted = await browser.data("POST", "/backups", SUNDAY | {"gtids": f"{UUID}:1-49"})
    assert [(each["name"], each["complete"]) for each in noted] == [("late", True), ("sunday", False)]


async def test_backup_from_before_a_change_to_gtids_is_not_complete(pair: Pair) -> None:
    pair.shared.state.source = ReceiverSession(variables={PRE_GTID_MODE_GTIDS_KEY: f"{UUID}:40-50"})
    browser = Browser(pair.n1)
    await browser.data("POST", "/backups", SUNDAY | {"name": "late"})
    noted = await browser.data("POST", "/backups", SUNDAY | {"gtids": f"{UUID}:1-49"})
    assert [(each["name"], each["complete"]) for each in noted] == [("late", True), ("sunday", False)]


async def test_mariadb_backup_gtid_is_accepted_with_any_server_id_in_its_domain(pair: Pair) -> None:
    pair.shared.state.executed = GtidSet.parse("0-1-500")
    body = {"name": "sunday", "gtids": "0-2-100"}
    assert len(await Browser(pair.n1).data("POST", "/backups", body)) == 1


async def test_relay_without_gtids_says_that_a_note_needs_them(pair: Pair) -> None:
    pair.shared.state.executed, pair.shared.state.source_config = GtidSet(), SourceConfig(mode="position")
    status, message = await Browser(pair.n1).refused("POST", "/backups", SUNDAY)
    assert (status, "needs GTIDs" in message) == (409, True)
