"""A source that has lost commits is not copied over a server that may have them."""

from types import SimpleNamespace

import pytest

from kingbus.base.errors import KingbusError
from kingbus.failover.seed.donors import DonorChooser
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.servers.dialect import ReplicationSqlDialect
from kingbus.mysql.servers.facts import DatabaseServerFacts
from kingbus.relay.state.instances import DatabaseInstance

UUID = "3e11fa47-71ca-11e1-9e33-c80aa9429562"


@pytest.mark.parametrize(("last", "words"), [(5, "lacks transactions"), (9, "lost or replaced")])
def test_source_that_lost_commits_is_refused_even_after_reusing_their_gtids(last, words):
    status = {"executed_gtid_set": f"{UUID}:1-9", "error_code": "history-differs"}
    member = SimpleNamespace(api=SimpleNamespace(get_binlog_syncer_status=lambda **_: status))
    chooser = DonorChooser(member, "", None, DatabaseInstance(address="b:1"), print, print)
    source = DatabaseServerFacts(
        address="a:1",
        dialect=ReplicationSqlDialect.from_version_string("8.4.0"),
        uuid=UUID,
        server_id=1,
        executed=GtidSet.parse(f"{UUID}:1-{last}"),
    )
    with pytest.raises(KingbusError, match=words):
        chooser._check_relay_can_fill_gtid_gap(source, is_the_source=True)
