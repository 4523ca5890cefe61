"""The data directories of released versions, which tests/data/README.md describes."""

import contextlib
import hashlib
import json
import lzma
import re
import subprocess
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Self

import pymysql
import yaml

from kingbus.archive.node.loss_watch import ArchiveRecord
from kingbus.base.pb.command_pb2 import SourceChoice, SourceConfig
from kingbus.cli.binlog.file_sources import DataDirectoryBinlogFiles
from kingbus.cluster.storage.layout import ARCHIVE_RECORD_FILE
from kingbus.relay.state.choice import decode_optional_gtid_set
from kingbus.relay.state.guard_failures import Task
from kingbus.relay.state.relay_state import RelayState
from kingbus.relay.state.source_variables import gtids_by_position
from tests.support.cluster import KingbusNode, run_kingbus
from tests.support.installations import REPOSITORY
from tests.support.raw_reader import RawReader
from tests.support.stored_logins import build_offline_environment
from tests.support.waiting import wait_for

STORED = REPOSITORY / "tests" / "data" / "stored"


@dataclass(frozen=True, slots=True, kw_only=True)
class Stored:
    """One directory, unpacked; `facts` are what it held."""

    directory: Path
    facts: dict[str, Any]
    settings: dict[str, Any]

    @classmethod
    def unpack(cls, archive: Path, directory: Path) -> Self:
        directory.mkdir(parents=True, exist_ok=True)
        with lzma.open(archive) as opened:
            subprocess.run(["tar", "-xo", "-C", str(directory)], input=opened.read(), check=True)
        text = (directory / "kingbus.yaml").read_text().replace("DIR", str(directory))
        facts = archive.with_name(archive.name.replace(".tar.xz", ".json")).read_text()
        return cls(directory=directory, facts=json.loads(facts), settings=yaml.safe_load(text))

    def node(self) -> KingbusNode:
        """With free ports, except those for peers and replicas, which are in its log."""
        chosen = {"admin-url", "metrics-addr", "log-dir"}
        kept = {key: value for key, value in self.settings.items() if key not in chosen}
        environment = build_offline_environment(self.directory)
        return KingbusNode(self.settings["name"], self.directory, settings=kept, environment=environment)

    def exported(self, name: str) -> dict[str, str]:
        """SHA-256 of what `binlog export` writes of the stopped node's files."""
        target = self.directory / name
        words = ["--data-dir", str(self.directory / "data"), "--to", str(target)]
        if "cluster-key-file" in self.settings:
            words += ["--cluster-key-file", self.settings["cluster-key-file"]]
        done = run_kingbus("binlog", "export", *words)
        assert done.returncode == (4 if "accepted gap" in done.stderr else 0), done.stderr
        return digests(target)

    def _read_state(self) -> RelayState:
        key = self.settings.get("cluster-key-file")
        with DataDirectoryBinlogFiles(self.directory / "data", Path(key) if key else None) as files:
            return files.log.state

    def read_records(self) -> dict[str, Any]:
        """Return the stopped node's records that are set. Unlike the hidden state, they change as it pulls on."""
        found = describe_records(self._read_state())
        if (file := self.directory / "data" / ARCHIVE_RECORD_FILE).exists():
            kept = ArchiveRecord.decode(data := file.read_bytes(), json.loads(data)["settings"]).kept
            found["archive_keeps"] = kept and list(kept)
        return {key: value for key, value in found.items() if value}

    def expect_records(self, *, has_run: bool = False) -> None:
        """Compare the records that the facts name. The node must be stopped, and must not have pulled on."""
        recorded = dict(self.facts.get("records", {}))  # since 0.9.0
        if has_run:
            recorded.pop("archive_keeps", None)  # The archive is at another path now, so that record begins anew.
        if recorded:
            found = self.read_records()
            assert {key: found.get(key) for key in recorded} == recorded

    def expect_hidden_state(self) -> None:
        """Compare what no route shows with the facts, which name only what is set. The node must be stopped."""
        state = self._read_state()
        servers = state.choice.servers if state.choice else ()
        counts = {each.identity: each.unexamined_count for each in servers if each.unexamined_count}
        found = {"had_first_admin": state.had_first_admin, "unexamined_restarts": counts}
        found["waived"] = str(state.waived_gtids)
        assert {key: value for key, value in found.items() if value} == self.facts.get("hidden", {}), found

    def expect(self, node: KingbusNode, *, executed: str) -> None:
        """Sets, files, channels and users are those that were stored; more may have come since."""
        status, facts = node.status(), self.facts
        assert status["executed_gtid_set"] == executed
        assert status["purged_gtid_set"] == facts["purged"]
        names = [file["name"] for file in node.get("/binlog/files")]
        assert names[: len(facts["files"])] == facts["files"]
        channels = [each["name"] for each in node.get("/channels")]
        assert channels == ["", *facts["channels"]]
        host, _, port = node.listener_status()["addr"].rpartition(":")
        for user, password in facts["login"].items():
            with contextlib.closing(
                pymysql.connect(host=host, port=int(port), user=user, password=password, ssl_disabled=True)
            ) as connection:
                connection.ping(reconnect=False)

    def expect_history(self, node: KingbusNode) -> None:
        """The changes of server and the gaps are shown, and readers get what they got. The node must be the leader."""
        facts = self.facts
        if "history" not in facts:  # since 0.8.0
            return
        assert node.receiver_status()["given_up_gtid_set"] == facts["given_up"]
        shown = file_history(node)
        assert {name: shown[name] for name in facts["files"]} == {
            name: facts["history"][name] for name in facts["files"]
        }
        for read in facts.get("reads", ()):
            assert read_from(node, *read["from"], password=facts["login"]["kb"]) == read

    def expect_connectors(self, node: KingbusNode) -> None:
        """The node remembers the connectors that had read from it."""
        if recorded := set(self.facts.get("connectors", ())):
            wait_for(lambda: recorded <= set(absent_connectors(node)), what=f"the connectors {recorded}")


def describe_records(state: RelayState) -> dict[str, Any]:
    """Return what the log has had since 0.9.0, as JSON values. Stored facts have these keys, so only add to them."""
    choice, config = state.choice or SourceChoice(), state.source_config or SourceConfig()

    def texts(*encoded: bytes) -> list[str]:
        return [str(decode_optional_gtid_set(each)) for each in encoded]

    waiver, review = choice.waiver_time, choice.review
    failures = [each for each in choice.failures if each.task != Task.REPLICATE]  # Any leader may renew those.
    return {
        "ahead": [[each.name, *texts(each.had, each.lacking), each.newer_from] for each in choice.ahead],
        "awaits_gtids": config.awaits_gtids,
        "by_position": str(gtids_by_position(state.source)),
        "copies": [texts(each.own, each.originals) for each in choice.copies],
        "failures": [[each.task, each.address, each.role, each.reason, each.hint] for each in failures],
        "file_notes": sorted(state.file_notes),
        "harmless": str(decode_optional_gtid_set(choice.harmless)),
        "hook_guards": list(choice.hook_guards),
        "hosting": config.hosting,
        "leftovers": [[each.kind, each.former, each.text, each.remedy, *each.names] for each in review.leftovers],
        "review": review.identity and [review.revision, review.identity, review.reading],
        "users_of_files": sorted(each.name for each in state.users.values() if each.is_of_files),
        "waiver_time": [*texts(waiver.gtids), waiver.before] if waiver.gtids else None,
    }


def file_history(node: KingbusNode) -> dict[str, dict[str, Any]]:
    """Return each binlog file's epoch, the ranges that the relay skipped in it, and whether a gap precedes it."""
    keys = ("epoch", "gaps", "follows_gap")
    return {file["name"]: {key: file[key] for key in keys} for file in node.get("/binlog/files")}


def user_names(node: KingbusNode) -> set[str]:
    return {each["name"] for each in node.get("/users")}


def absent_connectors(node: KingbusNode) -> list[str]:
    return sorted(each["uuid"] for each in node.get("/cluster/status")["away"] if each["is_connector"])


def read_from(node: KingbusNode, file: str, position: int, *, password: str) -> dict[str, Any]:
    """Read as the user `kb` from an offset to the end of the log or to an error, and describe what came."""
    port = int(node.listener_status()["addr"].rpartition(":")[2])
    with RawReader(
        port=port, user="kb", password=password, gtid_set=None, file=file, position=position, non_blocking=True
    ) as reader:
        seen = reader.join()
    # The reader calls it a fault if positions jump, as they must over a range that the relay has skipped.
    jumps = re.findall(r"starts at (\d+), expected (\d+)", "\n".join(seen.faults))
    assert len(jumps) == len(seen.faults), seen.faults
    assert seen.end is not None
    place = re.search(r"goes on at (\S+), position (\d+)", seen.end)
    return {
        "from": [file, position],
        "transactions": len(seen.transactions),
        "crc32": seen.digest,
        "jumps": [[int(start), int(end)] for end, start in jumps],
        "until": [seen.file, seen.position],
        "end": seen.end.split()[0],
        "goes_on_at": place and [place[1], int(place[2])],
    }


def digests(directory: Path) -> dict[str, str]:
    return {path.name: hashlib.sha256(path.read_bytes()).hexdigest() for path in directory.iterdir()}


def instance_records(node: KingbusNode) -> list[dict[str, Any]]:
    """The stored fields of each recorded database server."""
    stored = ("address", "identity", "role", "may_promote", "priority", "is_approved", "suspect", "is_unexamined")
    return [{key: row[key] for key in stored} for row in node.get("/instances?compare=false")]
