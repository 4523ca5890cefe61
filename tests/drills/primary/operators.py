"""An operator who reads the status, and runs only what it prints."""

import itertools
import shlex
import time
from collections.abc import Callable
from pathlib import Path

from tests.drills.primary import advice
from tests.drills.primary.advice import Command
from tests.drills.primary.lives import Event, Need
from tests.drills.primary.providers import Provider
from tests.support.cluster import KingbusCluster
from tests.support.waiting import wait_for

_LOOK_EVERY_SECONDS = 1.5
_REPEATS_MAX = 10


class Operator:
    """All that the operator runs and reads is appended to `transcript`."""

    def __init__(
        self, cluster: KingbusCluster, provider: Provider, transcript: Path, prepare_readers: Callable[[], None]
    ) -> None:
        """`prepare_readers` gets the readers ready for changed tables whose statements they will not get."""
        self._prepare_readers = prepare_readers
        self._cluster = cluster
        self._nodes = itertools.cycle(cluster)
        self._transcript = transcript
        self._provider = provider
        self._began = self._looked = time.monotonic()
        self._considered: Command | None = None
        self._published = self._last_read = ""
        self._needs = Need.DECISION
        self._may_lose = self._are_readers_unprepared = False
        self.followed: list[Command] = []
        """The commands since the last event."""

    def note(self, text: str) -> None:
        """Append a line to the transcript."""
        with self._transcript.open("a") as file:
            file.write(f"{time.monotonic() - self._began:6.1f} s  {text}\n")

    def learn(self, event: Event, published: str) -> None:
        """Begin anew with what the provider has told about an event."""
        self._published, self._may_lose = published, event.is_lossy
        self._are_readers_unprepared = event.hides_statements
        self.followed = []
        self.expect(event.needs)

    def expect(self, needs: Need) -> None:
        """From now on, fail if the relay asks for more than this."""
        self._needs, self._considered, self._looked = needs, None, time.monotonic()

    def check(self, text: str) -> None:
        """Fail if this text has advice that must not be given."""
        has_gtids, production = self._provider.settings.has_gtids, self._provider.addresses
        fault = advice.find_fault(text, has_gtids=has_gtids, production=production, needs=self._needs)
        assert not fault, f"{fault}, in: {text}"

    def look(self) -> str:
        """Read and check both statuses."""
        text = "\n".join(self._run(words)[1] for words in (("status",), ("source", "status")))
        self._looked, self._last_read = time.monotonic(), text
        return text

    def look_if_due(self) -> str:
        """Look unless the last look is recent, and return the text or ""."""
        return self.look() if time.monotonic() - self._looked >= _LOOK_EVERY_SECONDS else ""

    def find_advice(self) -> Command | None:
        """Look if that is due, and return a new command that two looks in a row have advised."""
        earlier, text = self._considered, self.look_if_due()
        if not text:
            return None
        self._set_gtid_mode(text)
        self._considered = advice.choose(text, published=self._published)
        is_steady = earlier and self._considered and advice.is_same(earlier, self._considered)
        return self._considered if is_steady and self._considered not in self.followed else None

    def follow(self, command: Command) -> int:
        """Run an advised command, which must succeed. Return how often a published place was answered by another."""
        needless = f"the switch must not need `kingbus {shlex.join(command)}`: {self._last_read}"
        assert advice.is_needed(command, self._needs), needless
        assert self._may_lose or command[1] != "accept-gap", f"nothing is lost, but: {self._last_read}"
        if command[1] == "failover" and self._are_readers_unprepared and advice.asks_for_new_schema(self._last_read):
            self._are_readers_unprepared = False
            self.note("preparing the readers for the changed tables")
            self._prepare_readers()
        self.followed.append(command)
        for step in advice.list_steps(self._last_read, command):
            status, said = self._run(step)
            assert status == 0 or step == command, f"`kingbus {shlex.join(step)}` has failed: {said}"
            if status:
                break
        self._considered, self._looked = None, time.monotonic()
        if status == 0:
            return 0
        is_published = ("--at", self._published) in itertools.pairwise(command)
        if is_published and self._set_gtid_mode(said):
            return 1 + self.follow(command)
        following = advice.choose(said, published="") if is_published else None
        return 1 + self.follow(self._check_way_on(command, said, following))

    def name_new_address(self) -> int:
        """Tell the relay the primary's new address, and follow a refusal's advice. Return what `follow` does."""
        command = ("source", "failover", "--to", self._provider.addresses[0])
        status, said = self._run(command)
        for _ in range(_REPEATS_MAX):
            if status and advice.asks_to_wait(said):
                status, said = self._run(command)
        if status == 0:
            return 0
        return self.follow(self._check_way_on(command, said, advice.choose(said, published=self._published)))

    def change_to_gtids(self) -> None:
        """Take the second step of the manual's "Switching GTIDs on"."""
        for words in (("stop",), ("set", "--mode", "gtid"), ("start",)):
            status, said = self._run(("source", *words))
            assert status == 0, f"`kingbus source {shlex.join(words)}` has failed: {said}"

    def expect_no_emergency(self) -> None:
        """Fail if the status stays DOWN, although all readers have the primary's rows."""
        wait_for(
            lambda: not self.look().startswith("DOWN"),
            what="the status is DOWN, although every reader has every row",
            seconds=10,
            every=_LOOK_EVERY_SECONDS,
            explain=lambda: self.look()[:600],
        )

    def _check_way_on(self, refused: Command, said: str, following: Command | None) -> Command:
        """Return the command that a refusal advises, which must be new."""
        failure = f"`kingbus {shlex.join(refused)}` has failed: {said}"
        assert following and following not in self.followed, failure
        return following

    def _set_gtid_mode(self, text: str) -> bool:
        """Set the primary's `gtid_mode` if the text advises another one, and return whether it does."""
        mode, primary = advice.find_gtid_mode(text), self._provider.primary
        if not mode or primary.value("SELECT @@global.gtid_mode") == mode:
            return False
        assert self._needs & (Need.GTID_MODE | Need.DECISION), f"the switch must not need gtid_mode={mode}: {text}"
        self.note(f"setting gtid_mode={mode}")
        primary.execute(f"SET GLOBAL gtid_mode = {mode}")
        return True

    def _run(self, words: Command) -> tuple[int, str]:
        words += ("--yes",) if "give-up" in words else ()
        done = next(self._nodes).command(*words, seconds=120)
        self._last_read = said = done.stdout + done.stderr
        self.note(f"$ kingbus {shlex.join(words)}\n{said}")
        self.check(said)
        return done.returncode, said
