"""The operator: does what kingbus advises, as it is printed, and nothing of their own.

Of several ways on they take the one that costs least, and the next one if that has not helped. They fill in
placeholders for addresses and users, but no GTID set.
"""

import functools
import json
import re
import time
from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import dataclass

from kingbus.base.texts import format_instance_seed_command
from tests.drills.estate.advice import commands_in, consents_in, examinations_in, size_of
from tests.drills.estate.databases import Database
from tests.drills.estate.estates import Estate, ViolationError, linger
from tests.support.cluster import LISTENER_USER
from tests.support.servers import ADMIN_USER

_FAILOVER_SECONDS = 45.0
_NOT_READY = 3
_REFUSED = "error 1236"
_HARMLESS = ("source start", "source failover", "source forget", "replica forget")
_COSTLY = ("source give-up", "source accept-gap")


@dataclass(frozen=True, slots=True)
class _Way:
    name: str
    details: str
    take: Callable[[], object]


def _is_plain_promotion(words: tuple[str, ...]) -> bool:
    return "--as" in words and not any(word.startswith("--accept") for word in words)


class Operator:
    """`followed` names the advice that was taken, in order."""

    def __init__(self, estate: Estate) -> None:
        self.followed: list[str] = []
        self.excused: set[int] = set()
        """Entries in which replicas and source differ, as the operator was told and has agreed to: by `source give-up`,
        or on MariaDB by `--accept-errant`. No promised commit is excused.
        """
        self.keeps_the_relays = True
        """What to keep if the source was put back: the relay's history, or the source's."""
        self._estate = estate
        self._tries: Counter[tuple[str, str]] = Counter()
        self._answer = ""

    def begin(self) -> None:
        """Forget what was tried against earlier trouble."""
        self._tries.clear()
        self._answer = ""

    def follow_advice(self, status: str) -> None:
        """Read `status`, `doctor` and the last answer, and act on them until something is done."""
        findings = json.loads(self._estate.kingbus("doctor", "--json").stdout)["findings"]
        told = [
            " ".join(str(each[key] or "") for key in ("subject", "problem", "cause", "action")) for each in findings
        ]
        self._estate.note("the operator reads:\n" + "\n".join(told))
        refused: set[tuple[str, str]] = set()
        while way := min(self._ways("\n".join([status, *told, self._answer])), key=self._cost, default=None):
            key = way.name, way.details
            if key in refused:
                return
            self._estate.note(f"the operator tries: {way.name}")
            self._tries[key] += 1
            if way.take() is not False:
                self.followed.append(way.name)
                return
            refused.add(key)

    def fail_over(self, new: Database, *, promotes: bool) -> bool:
        """Change the source by one command or by the manual's steps, and move the application.

        False if the server has errant transactions, and the operator would rather take another.
        """
        estate = self._estate
        options = ["--as", ADMIN_USER, "--wait", "10s"] if promotes else ["--wait", "2s"]
        deadline = time.monotonic() + _FAILOVER_SECONDS
        while (done := estate.kingbus("source", "failover", "--to", new.address, *options)).returncode:
            told = done.stdout + done.stderr
            if time.monotonic() > deadline:
                raise ViolationError(f"the failover to {new.name} never succeeds: {told}")
            consents = [each for each in consents_in(told) if each[0] not in options]
            if new.is_mariadb:  # its replicas would never get the errant row
                consents = [each for each in consents if each[0] != "--accept-errant"]
            (other,) = (each for each in estate.standbys if each is not new)
            if f"failover --to {other.address}" in told and not other.is_errant:
                new = other
                self.followed.append("another standby")
            elif done.returncode != _NOT_READY and consents:
                options += consents[0]
                self.followed.append(consents[0][0])
            elif re.search("Rebuild it from one of them|rebuild it from a replica", told):
                estate.rebuild(new, estate.replica)
                self.followed.append("rebuild a standby")
            elif new.is_errant:
                return False
            elif re.search("START (REPLICA|SLAVE)", told) and new.is_stopped:
                new.resume()
            elif re.search("replica sql|instance add", told) and new not in estate.following("relay"):
                self._attach_to_relay(new)
        if not promotes:
            new.promote(semi_sync=estate.drill.semi_sync)
        estate.move_to(new)
        return True

    def _cost(self, way: _Way) -> int:
        """What can lose a promised commit waits until all else has failed twice."""
        is_costly = way.name in _COSTLY or "--accept-loss" in way.name
        return self._tries[way.name, way.details] + (is_costly and self._estate.drill.semi_sync)

    def _ways(self, text: str) -> Iterator[_Way]:
        """What the text advises and can be done here, the cheapest first."""
        # This operator keeps the primary, and so takes the advised form that switches only the relay.
        estate, commands = self._estate, commands_in(text.replace("--as USER --accept-", "--accept-"))
        endpoint = f"{estate.endpoint.host}:{estate.endpoint.port}"
        if any(f"{each} is a second writer" in text for each in (endpoint, estate.source.address)):
            pulled = estate.receiver().get("current_addr")
            for former in estate.standbys:
                if former.address == pulled and former.is_up and former.is_writable:
                    yield _Way("undo a promotion", "", functools.partial(self._go_back, former))
                    return
        for former in estate.standbys:
            fence = ("source", "fence", former.address, "--as", "USER")
            if fence in commands and former.is_up and former.is_writable:
                yield _Way("source fence", former.name, functools.partial(self._fence, former))
            # `source forget`, the other way, would take it off the list that tools rely on.
            may_forget = ("source", "forget", former.address) in commands
            is_stranded = may_forget and format_instance_seed_command(former.address) in text
            if is_stranded and former.is_up and estate.drill.naming == "list":
                rebuild = functools.partial(estate.rebuild, former)
                yield _Way("rebuild a standby", former.name, rebuild)
        is_off = "semi-sync is off at the source" in text and estate.source.is_up
        if is_off and "kingbus source semi-sync on --as USER" in text:
            switch = ("source", "semi-sync", "on", "--as", ADMIN_USER)
            yield _Way("source semi-sync on", "", functools.partial(self._run, switch))
        yield from self._clear_suspects(text)
        replicas = estate.following("relay")
        refused = [each for each in replicas if _has_error(each, _REFUSED)]
        of_refused = "\n".join(line for line in text.splitlines() if _REFUSED in line)
        if refused and "START REPLICA" in of_refused:
            yield _Way("START REPLICA", "", _for_each(refused, Database.resume))
        # Nobody copies a source that is about to be left.
        if refused and "rebuild" in of_refused and not estate.source.was_put_back:
            name = "rebuild a " + ("replica" if estate.replica in refused else "standby")
            yield _Way(name, "", _for_each(refused, estate.rebuild))
        if "replica sql" in text and not estate.source.was_put_back:
            yield _Way("replica sql", estate.source.name, functools.partial(self._let_source_catch_up, text))
        leaves = estate.source.was_put_back and self.keeps_the_relays and "source failover" in text
        for name in (*_HARMLESS, *_COSTLY):
            if name == "source forget" and estate.drill.naming == "list":
                continue
            for words in commands:
                is_premature = name == "replica forget" and (refused or not of_refused)
                # A refusal may name the command without the GTID set that it needs.
                lacks_set = "SET" in words or (name in _COSTLY and not words[2:])
                if " ".join(words[:2]) == name and not lacks_set and not is_premature:
                    yield from self._by_command(name, words, text, leaves=leaves)

    def _clear_suspects(self, text: str) -> Iterator[_Way]:
        """The ways on after a restart without durable flushing, which is MariaDB's default."""
        for line in (each for each in text.splitlines() if " suspect: " in each):
            # Rows are accepted as they are only where no examination is offered.
            acceptances = [words for words in commands_in(line) if words[1] == "reseeded"]
            for words in examinations_in(line) or acceptances:
                filled = tuple(ADMIN_USER if word == "USER" else word for word in words)
                yield _Way(" ".join(words[:2]), " ".join(words), functools.partial(self._run, filled))

    def _by_command(self, name: str, words: tuple[str, ...], text: str, *, leaves: bool) -> Iterator[_Way]:
        estate = self._estate
        if leaves:
            if name == "source failover":
                yield _Way(name, "", functools.partial(self._leave_source, words))
            if name in (*_COSTLY, "source failover"):
                return
        filled = {"HOST:PORT": estate.source.address, "USER": ADMIN_USER}
        words = tuple(filled.get(word, word) for word in words)
        for each in estate.standbys:
            # The operator knows which server is the primary, and keeps it.
            is_named = name == "source failover" and each.address in words
            is_rival = f"{each.address} is a second writer" in text
            if is_named and (not each.follows or _is_plain_promotion(words) or is_rival):
                return
        name = " ".join([name, *(word for word in words if word.startswith("--accept"))])
        yield _Way(name, " ".join(words), functools.partial(self._run, words))

    def _run(self, words: tuple[str, ...]) -> bool:
        estate = self._estate
        strays = estate.replica.entries() - estate.source.entries() - self.excused
        words += ("--yes",) if words[1] == "give-up" else ()
        done = estate.kingbus(*words)
        if done.returncode and "first: kingbus source stop" in done.stderr:
            estate.kingbus("source", "stop")
            done = estate.kingbus(*words)
        self._answer = done.stdout + done.stderr
        if done.returncode:
            return False
        if words[1] == "give-up" and len(strays) <= size_of(words[2]):
            self.excused |= strays
        if "SET GLOBAL gtid_strict_mode=OFF" in self._answer:
            self._let_replicas_pass()
        if "--accept-errant" in words and estate.source.is_mariadb:
            self.excused |= estate.record.errant
        if words[1] == "accept-gap":
            estate.source.was_put_back = False
        return True

    def _fence(self, former: Database) -> bool:
        if not self._run(("source", "fence", former.address, "--as", ADMIN_USER)):
            return False
        former.note_fence()
        return True

    def _leave_source(self, words: tuple[str, ...]) -> bool:
        """Fail over from a source that was put back, and rebuild it."""

        def is_broken(standby: Database) -> bool:
            return standby.is_errant or _has_error(standby, _REFUSED)

        estate, old = self._estate, self._estate.source
        standbys = [each for each in estate.standbys if each.is_up and each.follows]
        standbys.sort(key=lambda each: (each.address not in words, is_broken(each)))
        estate.writer.write(0)
        old.demote()
        new = standbys[0]
        if is_broken(new):
            estate.rebuild(new, estate.replica)
        self.fail_over(new, promotes=_is_plain_promotion(words))
        estate.rejoin(old)
        return True

    def _go_back(self, former: Database) -> None:
        """A tool has promoted a second server, though the source was only slow."""
        estate, promoted = self._estate, self._estate.source
        if stale := estate.stale_writers.pop(former, None):
            stale.end()
        promoted.kill()  # switching semi-sync off would confirm the commits that wait there
        estate.move_to(former)
        promoted.bring_up()
        estate.rebuild(promoted)

    def _let_replicas_pass(self) -> None:
        """Over numbers that MariaDB has used twice."""
        self._estate.reuses_numbers = True
        for each in self._estate.databases:
            if each.is_up and each.follows == "relay":
                each.relax()

    def _let_source_catch_up(self, text: str) -> None:
        """Give the source what only the relay has, and detach it again."""
        estate = self._estate
        if "Switch semi-sync off there" in text:
            estate.source.set_semi_sync(False)
        self._attach_to_relay(estate.source)
        linger(lambda: estate.replica.entries() <= estate.source.entries(), 3)
        estate.note(f"{estate.source.name} has the errors {estate.source.server.replica_errors()}")
        estate.source.detach()
        estate.source.follows = ""
        estate.source.set_semi_sync(estate.drill.semi_sync)

    def _attach_to_relay(self, database: Database) -> None:
        statements = self._estate.kingbus("replica", "sql", "--user", LISTENER_USER).stdout
        database.detach()
        database.forget_source_lists()
        for statement in statements.splitlines():
            database.server.execute(statement)
        database.follows, database.is_stopped = "relay", False


def _has_error(replica: Database, text: str) -> bool:
    return any(text in each for each in replica.server.replica_errors())


def _for_each(servers: list[Database], act: Callable[[Database], None]) -> Callable[[], None]:
    def take() -> None:
        for each in servers:
            act(each)

    return take
