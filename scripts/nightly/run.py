"""Runs parts one after the other, and records their results."""

import contextlib
import fcntl
import shlex
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from pathlib import Path

from scripts.nightly import records, supervisor
from scripts.nightly.parts import Command, Part
from scripts.nightly.results import Outcome, Result, is_settled, judge_drill, judge_tests
from scripts.runner.summary import find_clean_conclusion

_ENDING_SECONDS = 3 * supervisor.GRACE_SECONDS
_FETCH_MINUTES = 60
_PROBE_MINUTES = 1
_LINES_SHOWN = 40


def say(text: str) -> None:
    print(text, flush=True)


@contextlib.contextmanager
def only_run(directory: Path) -> Iterator[int]:
    """Lock the directory, and yield the lock's descriptor. The processes of a killed run get time to end."""
    directory.mkdir(parents=True, exist_ok=True)
    with (directory / "lock").open("w") as lock:
        for second in range(_ENDING_SECONDS):
            with contextlib.suppress(BlockingIOError):
                fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
                break
            if second == 0:
                say(f"waiting up to {_ENDING_SECONDS} s for another run to end")
            time.sleep(1)
        else:
            raise TimeoutError(f"another run uses {directory}")
        yield lock.fileno()


class Run:
    """One run of the tree `root`. Its logs and records are in a folder of `directory` that is named after `code`."""

    def __init__(self, root: Path, directory: Path, *, code: str, lock: int) -> None:
        self._root, self._code, self._lock = root, code, lock
        self._folder = directory / code
        self._record = self._folder / "parts.jsonl"
        self._fetched: set[Command] = set()

    def perform(self, parts: Sequence[Part], *, resume: bool) -> Iterator[tuple[str, Result]]:
        """Yield each part's name and result. Only a change of the code ends the run early."""
        if resume and not self._record.exists():
            say("there are no results for this code, so everything runs")
        self._folder.mkdir(exist_ok=True)
        self._record.touch()
        say(f"logs are in {self._folder}")
        if not resume:
            for part in parts:
                self._forget(part)
        earlier = records.read(self._record)
        for part in parts:
            if (result := earlier.get(part.name)) and is_settled(result):
                say(f"{part.name}: passed earlier: {result.detail}")
                yield part.name, result
                continue
            say(f"{part.name}: running, for at most {part.minutes:g} min")
            began = time.monotonic()
            try:
                result = self._attempt(part)
            finally:
                if has_changed := records.code_digest(self._root) != self._code:
                    self._forget(part)
            if has_changed:
                say(f"{part.name}: the code has changed meanwhile, so this part does not count and the run ends")
                return
            records.append(self._record, part.name, result)
            self._report(part, result, seconds=time.monotonic() - began)
            yield part.name, result

    def _log(self, part: Part) -> Path:
        return self._folder / f"{part.name}.log"

    def _tests(self, part: Part) -> Path:
        return self._folder / f"{part.name}.tests.jsonl"

    def _forget(self, part: Part) -> None:
        self._tests(part).unlink(missing_ok=True)
        records.append(self._record, part.name, Result(Outcome.UNFINISHED))

    def _attempt(self, part: Part) -> Result:
        log = self._log(part)
        if log.exists():
            log.replace(log.with_suffix(".previous.log"))
        missing = [need.what for need in part.needs if self._call(("sh", "-c", need.probe), log, _PROBE_MINUTES) != 0]
        if missing:
            return Result(Outcome.SKIPPED, f"it needs {', '.join(missing)}")
        # Most of a part's tests can run without one of the servers, and `--resume` keeps their results.
        unfetched = [shlex.join(each) for each in part.fetches if not self._fetch(each, log)]
        recording = ("-p", "scripts.nightly.recorder", f"--record={self._tests(part)}") if part.is_pytest else ()
        status = self._call((*part.command, *recording, *part.files), log, part.minutes)
        if status is None:
            return Result(Outcome.FAILED, f"not finished within {part.minutes:g} min")
        if part.is_pytest:
            result = judge_tests(status, records.read(self._tests(part)))
        else:
            result = judge_drill(status, find_clean_conclusion(log.read_text(errors="replace")))
        if unfetched:
            return Result(Outcome.FAILED, f"{' and '.join(unfetched)} failed; {result.detail}", result.skipped_tests)
        return result

    def _fetch(self, command: Command, log: Path) -> bool:
        if command not in self._fetched and self._call(command, log, _FETCH_MINUTES) == 0:
            self._fetched.add(command)
        return command in self._fetched

    def _call(self, command: Command, log: Path, minutes: float) -> int | None:
        """Return the command's exit status, or None if its time ran out."""
        with log.open("a") as output:
            print("$", shlex.join(command), file=output, flush=True)
            process = subprocess.Popen(
                [sys.executable, "-I", "-S", supervisor.__file__, *command],
                cwd=self._root,
                stdin=subprocess.PIPE,
                stdout=output,
                stderr=output,
                pass_fds=[self._lock],
                start_new_session=True,
            )
        try:
            return process.wait(60 * minutes)
        except subprocess.TimeoutExpired:
            return None
        finally:
            process.communicate(timeout=_ENDING_SECONDS)

    def _report(self, part: Part, result: Result, *, seconds: float) -> None:
        say(f"{part.name}: {result.outcome} after {seconds:.0f} s: {result.detail}")
        for name, test in records.read(self._tests(part)).items():
            if test.outcome is not Outcome.PASSED:
                say(f"  {test.outcome}: {name} {test.detail}".rstrip())
        if result.outcome is Outcome.FAILED:
            say(f"  {self._log(part)} ends with:")
            for line in self._log(part).read_text(errors="replace").splitlines()[-_LINES_SHOWN:]:
                say(f"  | {line:.500}")
