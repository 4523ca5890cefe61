"""The limits of user variables."""

import pytest

from kingbus.mysql.protocol import memory
from kingbus.mysql.protocol.commands import DUMP_GTID_SET_UUIDS_MAX
from kingbus.mysql.protocol.errors import ClientMemoryExceededError, TooManyGtidUuidsError
from kingbus.relay.sql.user_variables import (
    VARIABLE_VALUE_BYTES_MAX,
    VARIABLES_TOTAL_BYTES_MAX,
    TooManyVariablesError,
    UserVariables,
)
from tests.support.sql.sessions import ask, error, session


@pytest.mark.parametrize("quote", ["", "`", "'"])
async def test_user_variable_name_is_limited_to_64_characters(quote: str) -> None:
    """As in MySQL, a longer one cannot be set and reads as NULL."""
    on = session()
    longest, longer = (f"@{quote}{'é' * length}{quote}" for length in (64, 65))

    await ask(f"SET {longest} = 1", on)
    assert await error(f"SET {longer} = 2", on) == 3061
    assert await ask(f"SELECT {longest}, {longer}", on) == [[1, None]]


def test_user_variable_names_count_towards_the_client_memory_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    """Once each, and until the connection is reset."""
    shared = memory.ClientMemoryLimiter(100)
    monkeypatch.setattr("kingbus.relay.sql.user_variables.Share", lambda: memory.Share(shared))
    variables = UserVariables()

    variables.set("a" * 64, "xyz")
    variables.set("A" * 64, 1)
    with pytest.raises(ClientMemoryExceededError):
        variables.set("b" * 64, 1)
    variables.set("c", "x")
    assert shared.held == 66
    variables.clear()
    variables.set("d", "x")
    assert shared.held == 2


def test_user_variable_names_do_not_count_towards_the_4_mib_value_limit() -> None:
    """Values alone may have all 4 MiB."""
    variables = UserVariables()
    for number in range(VARIABLES_TOTAL_BYTES_MAX // VARIABLE_VALUE_BYTES_MAX):
        variables.set(f"v{number}", "x" * VARIABLE_VALUE_BYTES_MAX)
    with pytest.raises(TooManyVariablesError):
        variables.set("more", "x")


@pytest.mark.parametrize(
    ("name", "attribute"), [("slave_connect_state", "mariadb_position"), ("slave_until_gtid", "mariadb_until")]
)
def test_mariadb_gtid_position_variable_limits_the_number_of_domains(name: str, attribute: str) -> None:
    """It is parsed on the event loop."""
    variables = UserVariables()
    most = ",".join(f"{domain}-1-1" for domain in range(DUMP_GTID_SET_UUIDS_MAX))
    assert getattr(variables, attribute) is None

    variables.set(name, most)
    assert getattr(variables, attribute) == most
    variables.set(name, f"{most},{DUMP_GTID_SET_UUIDS_MAX}-1-1")
    with pytest.raises(TooManyGtidUuidsError):
        getattr(variables, attribute)


async def test_session_variables_count_towards_the_client_memory_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    """Dozens of them can hold 4,096 characters each."""
    shared = memory.ClientMemoryLimiter()
    monkeypatch.setattr("kingbus.relay.sql.system_variables.Share", lambda: memory.Share(shared))
    on = session()

    await ask(f"SET sql_mode = 'x', sql_mode = '{'x' * 4096}', time_zone = 'UTC'", on)
    assert shared.held == 4099
    await ask("SET sql_mode = DEFAULT", on)
    assert shared.held == 3
    on.reset()
    assert shared.held == 0
