"""Defines `KingbusError`, the base class of all errors that kingbus raises on purpose.

Subclasses are distinguished by how a caller can react to the error. The HTTP API, the MySQL listener and the command
line each convert these errors to their own format. A broken invariant raises AssertionError instead, which ends the
process if it concerns the Raft log or the replicated state.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Self

ERROR_MESSAGE_CHARACTERS_MAX = 8192
"""Error messages are truncated to this many characters, because some quote a very long GTID set or server reply."""
NOTHING_CHANGED = "Nothing was changed"

DIFFERENT_LOGS_TEXT = "the logs differ, because nodes with empty data directories have founded the cluster again"
"""Why two members with the same cluster id refuse each other."""
DIFFERENT_LOGS_ADVICE = "keep every data directory, and follow 'A cluster founded twice' in the manual"

REPLACE_MEMBER_ADVICE = (
    "run `kingbus member replace NAME` at another member. Only if that succeeds, start this node "
    "on an empty data directory: otherwise the majority may need this one"
)
"""The recovery instructions that error messages give when a member's data directory is lost or damaged
beyond repair.
"""


class KingbusError(Exception):
    """The base class of expected errors. The message says what went wrong, and `hint` what to do."""

    hint: str = ""
    http_status = 500
    """The status with which the admin API reports the error, unless `admin.api.errors` lists its class."""
    _without_outcome = ""

    def __init__(self, message: str, *, hint: str = "") -> None:
        super().__init__(message)
        if hint:
            self.hint = hint

    def with_outcome(self, outcome: str) -> Self:
        """End the message with a sentence that says what the failure has left behind."""
        self._without_outcome = self.without_outcome()
        self.args = (f"{self._without_outcome}. {outcome}",)
        return self

    def without_outcome(self) -> str:
        return self._without_outcome or str(self)

    def explain(self) -> str:
        """Return the message and the hint on one line, with control characters escaped."""
        # Import `kingbus.base.texts` only when needed, so that the Raft package, which imports this module, can be used
        # without the rest of kingbus.
        from kingbus.base.texts import escape_and_truncate

        message = escape_and_truncate(str(self), ERROR_MESSAGE_CHARACTERS_MAX)
        return f"{message} ({self.hint})" if self.hint else message

    def explain_in_lines(self) -> Sequence[str]:
        """Return the lines that the command line prints for this error."""
        return [self.explain()]


class UnacceptedRiskError(KingbusError):
    """A command knows that going on would lose data or give a wrong result, and has changed nothing.

    `option` accepts this risk. `instead` is the safe way on, if there is one.
    """

    def __init__(self, risk: str, *, option: str, instead: str = "") -> None:
        accept = f"to accept that, add {option}"
        super().__init__(risk, hint=f"{instead}; or, {accept}" if instead else accept)
        self.with_outcome(NOTHING_CHANGED)
        self.option = option


class ItemizedError(KingbusError):
    """An error whose message is followed by indented lines, such as findings and advice."""

    def __init__(self, message: str, items: Sequence[str]) -> None:
        super().__init__(" ".join([message, *items]))
        self._lines = [message, *(f"  {item}" for item in items)]

    def explain_in_lines(self) -> Sequence[str]:
        from kingbus.base.texts import escape_and_truncate

        return [escape_and_truncate(line, ERROR_MESSAGE_CHARACTERS_MAX) for line in self._lines]


@dataclass(frozen=True, slots=True, kw_only=True)
class ConfigProblem:
    """One problem in a configuration: the key, what is wrong, and the value that was found."""

    key: str
    message: str
    invalid_value: object = None

    def __str__(self) -> str:
        found = "" if self.invalid_value is None else f" (got {self.invalid_value!r})"
        return f"{self.key}: {self.message}{found}"


class ConfigError(KingbusError):
    """The configuration is invalid. `problems` lists every invalid setting, so that the user can fix all of them at
    once.
    """

    def __init__(self, problems: Sequence[ConfigProblem]) -> None:
        super().__init__("; ".join(str(problem) for problem in problems))
        self.problems = tuple(problems)
