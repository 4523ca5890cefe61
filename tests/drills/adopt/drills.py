"""Runs `kingbus instance add` in one situation, and judges it by what the servers show."""

import contextlib
import subprocess
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

import pymysql

from tests.drills.adopt.applications import lagging
from tests.drills.adopt.databases import Database, Pool
from tests.drills.adopt.sites import SECOND_CHANNEL, Checksums, Site, shop_checksums
from tests.drills.adopt.situations import Situation, Trait
from tests.drills.adopt.snapshots import Snapshot, differences
from tests.support.waiting import wait_for
from tests.support.world import World

_DESTRUCTIVE_ADVICE = ("--erase", "--rewind")
_TLS_SWITCHES = ("Source_SSL_Allowed", "Source_SSL_Verify_Server_Cert")
_FATAL_ERRORS = (1236, 13114)


@dataclass(frozen=True, slots=True, kw_only=True)
class Outcome:
    """How a seed without a violation has ended."""

    refusal: str
    """The first line of the command's error, or nothing if the replica was moved."""
    commits: int


def perform(situation: Situation, world: World, pool: Pool) -> Outcome:
    """Perform one seed. A violation raises AssertionError."""
    with contextlib.ExitStack() as stack:
        stack.callback(pool.release)
        stack.callback(world.end)
        site = Site(situation, world, pool, stack)
        _check_replicating(site, "before the command")
        before = Snapshot.of(site)

        dry_run = _add(site, before, "--dry-run")
        _check_unchanged(site, before, "the dry run")
        real_run = _add(site, before)
        refusal = (real_run.stderr.strip() or "no message") if real_run.returncode else ""
        if refusal:
            _check_unchanged(site, before, f"the refusal ({refusal})")
        else:
            _check_moved(site, before)
        _check_replicating(site, "after the command")
        commits = _check_restart(site)

        assert not refusal or situation.may_be_refused, f"needless refusal: {refusal}"
        assert refusal or not situation.obstacle, "the replica was moved in spite of the obstacle"
        # A dry run must not pause a receiver, so it cannot try the login of every replica.
        is_untried = "Only the real run" in dry_run.stderr and "cannot replicate from" in refusal
        assert dry_run.returncode == real_run.returncode or is_untried, (
            f"the dry run exits {dry_run.returncode} and the real run {real_run.returncode}:"
            f" {dry_run.stderr}{real_run.stderr}"
        )
        return Outcome(refusal=refusal.partition("\n")[0], commits=commits)


def _add(site: Site, before: Snapshot, *options: str) -> subprocess.CompletedProcess[str]:
    """Run the command, and check what holds whatever its exit status is."""
    is_lagging = site.has(Trait.LAGGING)
    with lagging(site.replica, site.shop) if is_lagging else contextlib.nullcontext():
        done = site.add(*options)
    output = done.stdout + done.stderr
    assert "Traceback" not in output, f"the command has crashed: {output[-1000:]}"
    assert not any(advice in output for advice in _DESTRUCTIVE_ADVICE), (
        f"a healthy replica is told to give up its data: {output}"
    )
    own_gtids = Snapshot.of(site).own_gtids
    assert own_gtids == before.own_gtids, f"the command has written {own_gtids} on the replica"
    return done


def _check_unchanged(site: Site, before: Snapshot, cause: str) -> None:
    changes = Snapshot.of(site).changes_since(before, site.replica)
    assert not changes, f"{cause} has changed something: {'; '.join(changes)}"


def _check_moved(site: Site, before: Snapshot) -> None:
    """Check that the source's channel leads to the relay, and that all else is as it was."""
    channels = Snapshot.of(site).channels
    ports = {name: settings["Source_Port"] for name, settings in channels.items()}
    assert channels.keys() == before.channels.keys(), (
        f"the channels were {list(before.channels)}, and now lead to the ports {ports}"
    )
    assert ports[site.channel] == site.listener_port, f"exit 0, but the ports are {ports}"
    for name, settings in channels.items():
        kept = before.channels[name]
        if name == site.channel:
            kept = {key: each for key, each in kept.items() if _survives_move(key, each)}
        changes = differences(kept, {key: settings[key] for key in kept})
        assert not changes, f"channel '{name}' has changed: {'; '.join(changes)}"
    if site.situation.relay_ca:
        authority = channels[site.channel]["Source_SSL_CA_File"]
        assert authority.endswith("relay-ca.pem"), f"the channel's authority is '{authority}'"
    assert site.replica.server.value("SELECT @@read_only"), "the moved replica is writable"


def _survives_move(setting: str, value: Any) -> bool:
    is_tls_on = setting in _TLS_SWITCHES and value == "Yes"
    return is_tls_on or setting == "SQL_Delay" or setting.startswith("Replicate_")


def _check_replicating(site: Site, when: str) -> None:
    """Check that a new transaction arrives, and that a delayed replica applies nothing yet."""
    replica, names = site.replica, _working_channels(site)

    def received() -> tuple[str, int]:
        status = replica.channels()[site.channel]
        return status["Source_Log_File"], status["Read_Source_Log_Pos"]

    def are_running() -> bool:
        statuses = _healthy_channels(replica, names, when)
        threads = ("Replica_IO_Running", "Replica_SQL_Running")
        return all(status[thread] == "Yes" for status in statuses for thread in threads)

    def has_arrived() -> bool:
        if site.delayed_checksums:
            return received() != position
        return bool(replica.server.value("SELECT MAX(number) FROM shop.ledger") >= number)

    wait_for(are_running, what=f"replication to run {when}", explain=lambda: _summary(replica))
    position, number = received(), site.shop.write()
    wait_for(
        lambda: are_running() and has_arrived(),
        what=f"a transaction to arrive {when}",
        explain=lambda: _summary(replica),
    )
    if site.delayed_checksums:
        early = differences(site.delayed_checksums, shop_checksums(replica))
        assert not early, f"delayed transactions were applied {when}: {'; '.join(early)}"


def _check_restart(site: Site) -> int:
    """Restart the replica and compare its tables. Return the number of the source's commits."""
    replica, names = site.replica, _working_channels(site)
    before = replica.channels()
    replica.server.restart()
    for name in names:  # A server with skip_replica_start waits for this.
        replica.start(name)
    if site.twin:  # A changed account shows only at the next login.
        site.twin.stop("")
        site.twin.start("")
    _check_replicating(site, "after the restart")
    after = replica.channels()
    assert after.keys() == before.keys(), f"the restart made {list(after)} of {list(before)}"
    for setting in ("Source_Port", "SQL_Delay", "Replicate_Ignore_Table"):
        was, now = before[site.channel][setting], after[site.channel][setting]
        assert was == now, f"the restart changed {setting} from {was!r} to {now!r}"
    if site.delayed_checksums:
        replica.set_delay(site.channel, 0)

    commits = site.shop.write()
    for application in site.applications:
        application.stop()
    errors = [error for application in site.applications for error in application.errors]
    assert not errors, f"the application had {len(errors)} errors, first {errors[0]}"
    _check_equal(replica, names, site.reference, "the replica")
    if site.twin and site.other:
        _check_equal(site.twin, [""], site.other.server.checksums, "the twin")
    return commits


def _check_equal(database: Database, names: list[str], reference: Callable[[], Checksums], who: str) -> None:
    def is_equal() -> bool:
        _healthy_channels(database, names, f"at {who} in the end")
        return database.server.checksums() == reference()

    wait_for(
        is_equal,
        what=f"{who} to equal its reference",
        seconds=15,
        tolerate=(pymysql.err.ProgrammingError,),  # A table can be dropped while it is summed up.
        explain=lambda: (differences(reference(), database.server.checksums()), _summary(database)),
    )


def _working_channels(site: Site) -> list[str]:
    return [site.channel, *([SECOND_CHANNEL] if site.has(Trait.TWO_SOURCES) else [])]


def _healthy_channels(database: Database, names: list[str], when: str) -> list[dict[str, Any]]:
    """Return the status of these channels, and fail at once on an error that waiting cannot end."""
    channels = database.channels()
    statuses = [channels[name] for name in names]
    for status in statuses:
        has_failed = status["Last_SQL_Errno"] or status["Last_IO_Errno"] in _FATAL_ERRORS
        assert not has_failed, f"replication has stopped {when}: {_summary(database)}"
    return statuses


def _summary(database: Database) -> str:
    return "; ".join(
        f"channel '{name}' to port {status['Source_Port']}: receiver {status['Replica_IO_Running']}"
        f" {status['Last_IO_Error']}, applier {status['Replica_SQL_Running']} {status['Last_SQL_Error']}"
        for name, status in database.channels().items()
    )
