"""The archive is checked through any node, and a missing one is no whole one."""

import pytest

from kingbus.archive.node.checks import ArchiveVerifier
from kingbus.archive.node.routes import ArchiveOperations
from tests.support.admin.api_client import Browser
from tests.support.admin.fakes import Pair
from tests.support.archive.files import archived
from tests.support.relay_node import run_inline

VERIFY = "/archive/verify"
FILE = "/archive/verify/file"


@pytest.fixture
def pair() -> Pair:
    return Pair()


async def test_archive_checks_return_409_without_an_archive(pair: Pair) -> None:
    assert await Browser(pair.n1).refused("POST", VERIFY) == (409, "no archive is configured")
    status, _ = await Browser(pair.n1).refused("POST", FILE, {"file": "binlog.000001"})
    assert status == 409


async def test_archive_verify_reports_missing_and_damaged_files(pair: Pair) -> None:
    """Its gaps at once, its files one after the other; a store that is away is a 503."""
    node, _ = archived(4)
    await node.archive_all()
    del node.store.objects["files/binlog.000002"]
    browser = Browser(pair.n2)
    pair.n2.subject(ArchiveOperations).checks = ArchiveVerifier(
        archiver=node.archiver, runner=run_inline, refresh=node.archiver.reload_catalogue
    )
    found = await browser.data("POST", VERIFY)
    assert [file["name"] for file in found["files"]] == [f"binlog.00000{at}" for at in (1, 2, 3)]
    (fault,) = found["faults"]
    assert fault == {"file": "binlog.000002", "problem": "files/binlog.000002 is missing", "is_missing": True}
    part = await browser.data("POST", FILE, {"file": "binlog.000001"})
    assert part == {"size": found["files"][0]["size"], "next_chunk": None, "problem": None}
    part = await browser.data("POST", FILE, {"file": "binlog.000002"})
    assert part["problem"] == "files/binlog.000002 is missing"
    assert (await browser.refused("POST", FILE, {"file": "binlog.000009"}))[0] == 404
    node.store.calls_left = 0
    status, message = await browser.refused("POST", FILE, {"file": "binlog.000001"})
    assert (status, message) == (503, "the store is away")
