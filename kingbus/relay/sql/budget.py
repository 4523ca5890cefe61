"""Limits the work that one statement may do and the text that it may produce, and lets other tasks run during a long
statement.

Every part of answering a statement is charged to the statement's budget. The budget counts steps rather than time, so
that a statement has the same result on every machine.
"""

from typing import Final

import trio

from kingbus.mysql.protocol.errors import evaluation_step_limit_error, function_result_too_large_error

STATEMENT_WORK_UNITS_MAX: Final = 500_000
"""The work limit for one SQL statement on the relay, in units (steps) of about a microsecond of CPU time.

`GTID_SUBSET` of two sets of 100,000 intervals uses a third of this limit, and typical statements of client libraries
use a thousandth.
"""

WORK_UNITS_PER_YIELD: Final = 4_000
"""A long SQL statement yields to the event loop after this many units of work (steps of about a microsecond), so that
other tasks can run.
"""

STATEMENT_GENERATED_CHARS_MAX: Final = 16 << 20
"""The limit for all text that one statement produces, including its result. It equals `@@max_allowed_packet`."""

_long_statement_lock: Final = trio.Lock()
"""This lock lets only one long SQL statement proceed per iteration of the event loop, so that many such statements
cannot starve replication.
"""


async def take_turn() -> None:
    """Let other tasks run, in the middle of a long statement."""
    async with _long_statement_lock:
        await trio.lowlevel.checkpoint()


class StatementResourceBudget:
    """Counts the CPU work and the generated text of one SQL statement, and raises a MySQL error when either exceeds its
    limit.
    """

    __slots__ = ("_made", "_spent", "_turn_at")

    def __init__(self) -> None:
        self._spent = 0
        self._made = 0
        self._turn_at = WORK_UNITS_PER_YIELD

    def charge_work_units(self, steps: int, of: str) -> None:
        """Add `steps` units of work (about a microsecond each) to the SQL statement's total, before the work is done.
        Over the limit, raise MySQL error 3170, whose message names the operation `of`.
        """
        self._spent += steps
        if self._spent > STATEMENT_WORK_UNITS_MAX:
            raise evaluation_step_limit_error(of, STATEMENT_WORK_UNITS_MAX)

    def charge_generated_text(self, characters: int, of: str) -> None:
        """Count a newly created string of this many `characters` against the SQL statement's limit on generated text.
        Over the limit, raise error 1301, whose message names the operation `of`.
        """
        self._made += characters
        self._spent += characters >> 8
        if self._made > STATEMENT_GENERATED_CHARS_MAX:
            raise function_result_too_large_error(of, STATEMENT_GENERATED_CHARS_MAX)

    @property
    def should_yield(self) -> bool:
        """Whether the statement has done enough work that it should call `turn` to let other tasks run."""
        return self._spent >= self._turn_at

    async def charge_and_yield(self, steps: int, of: str) -> None:
        """Charge work as `charge_work_units` does, and let other tasks run if it is time for that."""
        self.charge_work_units(steps, of)
        if self.should_yield:
            await self.turn()

    async def turn(self) -> None:
        """Yield to the event loop, so that other tasks can run."""
        await take_turn()
        self._turn_at = self._spent + WORK_UNITS_PER_YIELD
