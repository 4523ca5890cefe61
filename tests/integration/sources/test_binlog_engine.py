"""A MariaDB that keeps its binary log in InnoDB. No such server is packaged, so an older one shows the variable."""

import uuid

import pytest

from kingbus.mysql.servers.questions import SourceQueries
from kingbus.mysql.servers.survey import read_source_configuration_report
from kingbus.relay.source.advice import check_source_settings
from tests.support import servers
from tests.support.world import World

pytestmark = pytest.mark.mysql


@pytest.mark.parametrize(("engine", "verdict"), [("", "ok"), ("innodb", "error")])
def test_a_source_is_refused_only_if_its_binary_log_is_in_an_engine(world: World, engine: str, verdict: str) -> None:
    class Newer(SourceQueries):
        def variables(self, names):
            shown = {"binlog_storage_engine": engine} if "binlog_storage_engine" in names else {}
            return super().variables(names) | shown

    with world.server(servers.mariadb(), "source", server_id=1).connect() as connection:
        questions = Newer(connection, "db:3306")
        info = questions.info(replica_uuid=str(uuid.uuid4()), heartbeat_seconds=1)
        checks = check_source_settings(read_source_configuration_report(questions, info), clock=info.clock)
    (found,) = (each for each in checks if each.name == "log_bin")
    assert found.verdict == verdict
    assert ("binlog_storage_engine=innodb" in found.problem) == bool(engine)
