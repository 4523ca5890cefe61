"""Every node tells up to when everything is archived as the leader knows it."""

from kingbus.archive.node.routes import ArchiveOperations
from kingbus.transport.errors import PeerUnreachableError
from tests.support.admin.fakes import FakeArchive, Pair

GTIDS = "3e11fa47-71ca-11e1-9e33-c80aa9429562:1-9"


async def test_follower_reports_the_latest_recoverable_time_and_gtids_from_the_leader() -> None:
    """It reads the archive rarely itself; that is told if the leader does not answer, or has none or an earlier
    version.
    """
    pair = Pair()
    assert await pair.n2.subject(ArchiveOperations).status() is None
    pair.n2.channel.archive = FakeArchive(until=1_700_000_000)
    own = await pair.n2.subject(ArchiveOperations).status()
    assert own is not None
    assert (own.recoverable_until, own.recoverable_gtid_set) == ("2023-11-14T22:13:20Z", "")
    pair.n1.channel.archive = FakeArchive(until=1_700_000_040, gtids=GTIDS)
    told = await pair.n2.subject(ArchiveOperations).status()
    assert told is not None
    assert (told.recoverable_until, told.recoverable_gtid_set) == ("2023-11-14T22:14:00Z", GTIDS)
    assert told.target == own.target

    def fail(_: int) -> None:
        raise PeerUnreachableError("n1 is away", was_sent=True)

    pair.transport.after = fail
    assert await pair.n2.subject(ArchiveOperations).status() == own
