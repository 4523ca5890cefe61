"""The operator of a recovery: gives the command, and does what its hints say."""

import random
import re
import subprocess

from kingbus.cli.common.outcomes import ExitCode
from tests.drills.recovery.hints import options_in, statements_in
from tests.drills.recovery.incidents import OF_REPLICA
from tests.drills.recovery.sites import Site, ViolationError

_CONSENTS = ("--accept-dependent", "--without", "--discard-gtids")


class Operator:
    """Knows the backup's path and GTID set, for hints that say `PATH` or `SET`."""

    def __init__(self, site: Site) -> None:
        incident = site.incident
        self.followed: list[str] = []
        self.left_out = {incident.mistake} if incident.leaves_out else set()
        self._site = site
        self._draw = random.Random(incident.seed)
        self._backup = ["--backup", str(site.named)] if incident.names_backup else []
        self._options = ["--without", site.gtid(incident.mistake)] if incident.leaves_out else []
        if incident.only:
            self._options += ["--only", f"shop.{incident.only}"]
        if incident.end:
            gtid = site.gtid(incident.last, plus=int(incident.end == "before"))
            self._options += [f"--{incident.end}", site.until or gtid]

    @property
    def gives_dump(self) -> bool:
        return "--backup" in self._backup

    @property
    def options(self) -> tuple[str, ...]:
        return *self._options, *self._backup

    def recover(self) -> subprocess.CompletedProcess[str]:
        """A doubt is accepted at once, so that the judges see its warnings beside the rows."""
        done = self._site.recover("run", [*self.options, "--json"])
        if done.returncode == ExitCode.FAILED and "add --accept-inexact" in done.stderr:
            return self._site.recover("run", [*self.options, "--json", "--accept-inexact"])
        return done

    def follow(self, hint: str) -> None:
        """Take one of the ways that the hint offers; the seed decides which."""
        site, options = self._site, options_in(hint)
        self._look(hint)
        consents = [name for name in _CONSENTS if name in options]
        if site.incident.rollout and "--accept-dependent" in consents:
            consents = ["--accept-dependent"]  # the reference runs the whole data migration
        restores = re.search(r"\b(restore|another backup)\b", hint)
        is_stopped = "sql_log_bin" in hint and site.incident.rows_of  # by a wrong backup's rows
        if (restores or is_stopped) and site.backup != site.whole_backup:
            site.backup = site.whole_backup
            self._backup = ["--backup", str(site.backup)]
            way = "another backup"
            site.restore()
        elif "sql_log_bin" in hint:
            way = "a repair"
            self._repair()
        elif consents:
            way = self._draw.choice(consents)
            self._options += filter(None, (way, options[way]))
            if way == "--without":
                self.left_out |= site.transactions_in(options[way])
        elif statements := statements_in(hint):
            way = "SQL"
            site.restored.run(*statements)
        elif "--backup" in options and not self._backup:
            way = "--backup"
            self._backup = [way, str(site.named)]
        elif "--backup-gtids" in options:
            way = "--backup-gtids"
            self._backup = [way, options[way].replace("SET", site.backup_gtids)]
        elif restores:
            way = "restoring again"
            site.restore()
        else:
            raise ViolationError(f"a hint that cannot be followed: {hint}")
        site.note(f"the hint is followed by {way}")
        self.followed.append(way)

    def heed(self, warnings: str) -> bool:
        """Do what the warnings advise; whether that calls for another run."""
        site = self._site
        self._look(warnings)
        if site.incident.backup != OF_REPLICA or not self.gives_dump:
            return False
        if "--backup-gtids" not in options_in(warnings):
            return False
        site.restore()
        self._backup = ["--backup-gtids", site.backup_gtids]
        self.followed.append("--backup-gtids")
        return True

    def _look(self, text: str) -> None:
        """`plan` takes the options of `run`, so they stay as they are."""
        if "--list-dependent" in options_in(text):
            done = self._site.recover("plan", [*self.options, "--list-dependent"])
            if done.returncode != 0:
                raise ViolationError(f"plan --list-dependent fails: {done.stderr} after: {text}")
            self.followed.append("--list-dependent")

    def _repair(self) -> None:
        """Give the mistake's table what the transaction that failed found at the source."""
        site, applied = self._site, self._site.incident.backed_up
        while site.restored.server.has_executed(site.gtid(applied + 1)):
            applied += 1
        donor = site.run_reference(applied)
        for name in set(site.incident.names):
            site.restored.copy_table(name, donor)
