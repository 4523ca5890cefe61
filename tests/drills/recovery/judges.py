"""Judges each run of `recover run` by the restored server's tables, never by its GTID set."""

import json
import subprocess
from collections.abc import Collection, Sequence

from kingbus.cli.common.outcomes import ExitCode
from tests.drills.recovery.hints import advice_in
from tests.drills.recovery.incidents import OF_REPLICA, SNAPSHOT, Incident
from tests.drills.recovery.operators import Operator
from tests.drills.recovery.sites import Site, ViolationError, WrongDataError
from tests.drills.recovery.workloads import KEYLESS
from tests.support.rollouts import Rollout, rows_of

CLEAN, WARNED, REFUSED = "clean", "warned", "refused"
SOUND_REFUSED, WRONG_REFUSED = "sound backups refused", "wrong backups refused"
_OF_KEYLESS = "has no key, so its rows do not show"


class NeedlessRefusalError(ViolationError):
    """The result is well defined and the backup sound."""


def ending_of(done: subprocess.CompletedProcess[str]) -> tuple[str, str]:
    """Which of the three endings it is, and the words that say so."""
    match done.returncode, json.loads(done.stdout) if done.stdout.startswith("{") else None:
        case 0, {"exact": True, "warnings": [], "refused": None}:
            return CLEAN, done.stdout
        case ExitCode.NOT_EXACT, {"exact": False, "warnings": [_, *_] as warnings, "refused": None}:
            return WARNED, " ".join(f"Warning: {each}" for each in warnings)
        case 1, {"exact": False, "refused": str(refusal)} if advice_in(refusal):
            return REFUSED, refusal
    raise ViolationError(f"no proper ending: exit {done.returncode}: {done.stderr}{done.stdout}")


def judge(site: Site, operator: Operator, ending: str, words: str) -> None:
    """Raise ViolationError for a clean ending with wrong data, or another one without a reason."""
    incident = site.incident
    is_for_holes = incident.backup == SNAPSHOT and "has holes" in words
    is_for_settings = incident.is_of_files and "still set up as a replica" in words
    shows_no_rows = (
        incident.binlog_format != "ROW"
        and ending == WARNED
        and all(each.strip().endswith("was logged as a statement") for each in words.split("Warning:")[1:])
    )
    is_explained = (
        ending == WARNED
        and bool(words)
        and all(_is_explained(incident, operator, each) for each in words.split("Warning:") if each)
    )
    if ending == CLEAN or shows_no_rows:
        _compare(site, operator, words)
    elif "from the log" in words and _is_where_it_says(site):
        raise ViolationError(f"the rows of a sound backup are doubted: {words}")
    elif "has holes" in words and not is_for_holes:
        raise ViolationError(f"the set of a sound backup is doubted: {words}")
    elif _is_all_sound(site, operator) and not (is_for_holes or is_for_settings or is_explained):
        error = NeedlessRefusalError if ending == REFUSED else ViolationError
        raise error(f"{ending} although all is sound: {words}")
    elif ending == WARNED and _is_where_it_says(site) and not incident.has_dependents:
        _compare(site, operator, words)
    if ending != REFUSED and site.restored.server.replica_status():
        raise ViolationError(f"the server is still a replica after: {words}")


def judge_rollout(site: Site, operator: Operator, rollout: Rollout, done: subprocess.CompletedProcess[str]) -> None:
    """Raise WrongDataError if a finished run hides the rows that a data migration has missed."""
    reference = site.run_reference(site.incident.last, operator.left_out)
    found, wanted = (rows_of(each.server.execute, "shop") for each in (site.restored, reference))
    report = json.loads(done.stdout)
    if fault := rollout.fault(found ^ wanted, is_exact=report["exact"], saved=report["backfill_file"]):
        raise WrongDataError(f"{fault}, after: {done.stdout}")


def _is_explained(incident: Incident, operator: Operator, text: str) -> bool:
    """Tell whether a warning is about something that this log cannot show."""
    if _OF_KEYLESS in text:
        return (incident.kind, incident.table) == ("DELETE", KEYLESS) and not operator.gives_dump
    return incident.has_schema_change


def wrong_tables(site: Site, left_out: Collection[int]) -> set[str]:
    """Return the recovered tables whose checksums differ from those of the reference."""
    wanted = site.run_reference(site.incident.last, left_out).server.checksums()
    found = site.restored.server.checksums()
    tables = {f"shop.{name}" for name in site.incident.names} if site.incident.only else {*found, *wanted}
    return {each for each in tables if found.get(each) != wanted.get(each)}


def _compare(site: Site, operator: Operator, words: str) -> None:
    if wrong := wrong_tables(site, operator.left_out) - {f"shop.{name}" for name in _unseen(site)}:
        raise WrongDataError(f"wrong data in {sorted(wrong)}, after: {words}")


def verdict_of(incident: Incident, said: Sequence[tuple[str, str]]) -> str:
    """What the check of the start made of a backup, by the endings and words of its runs."""
    refusals = " ".join(words for ending, words in said if ending == REFUSED)
    if not said or incident.backup == "cut off":
        return ""
    if incident.is_of_another_moment:
        if "from the log" in refusals:
            return WRONG_REFUSED
        if said[-1][0] == REFUSED:
            return "wrong backups refused by another check"
        return f"wrong backups {'warned of' if said[-1][0] == WARNED else 'passed'}"
    if incident.backup == OF_REPLICA and not incident.has_gtids:
        return "backups that name only a replica's position"
    if incident.backup == SNAPSHOT and "has holes" in refusals and "from the log" not in refusals:
        return "snapshots accepted once their holes were closed"
    is_refused = "from the log" in refusals or "has holes" in refusals
    return SOUND_REFUSED if is_refused else "sound backups accepted"


def _unseen(site: Site) -> list[str]:
    """The tables in which, by the manual, a backup of another moment need not show."""
    incident = site.incident
    if not incident.rows_of or site.backup == site.whole_backup:
        return []
    has_ddl = incident.transactions[incident.rows_of - 1].is_ddl
    return [*incident.names_of(KEYLESS), *(incident.names if has_ddl else ())]


def _is_where_it_says(site: Site) -> bool:
    """A replica's position may be taken for the source's."""
    incident = site.incident
    is_whole = site.backup == site.whole_backup or incident.rows_of == incident.backed_up
    return is_whole and (incident.has_gtids or incident.backup != OF_REPLICA)


def _is_all_sound(site: Site, operator: Operator) -> bool:
    """A dump of MariaDB does not tell the server its position, so the command needs the file."""
    incident = site.incident
    return (
        site.backup == site.whole_backup
        and incident.has_gtids
        and (operator.gives_dump or incident.flavor == "mysql")
        and incident.end != "until"
        and not incident.has_dependents
    )
