"""How `recover undo` combines --as and --target."""

import pytest

from kingbus.cli.common.outcomes import UsageError
from kingbus.recover.commands.options import parse_login


def test_either_option_names_the_user() -> None:
    assert parse_login("ana", None) == ("ana", "")
    for given in ("ana", "db"), (None, "mysql://ana@db"), ("ana", "mysql://ana@db"):
        assert parse_login(*given) == ("ana", "db:3306")


@pytest.mark.parametrize(("user", "target"), [(None, None), (None, "db"), ("ana", ""), ("ana", "mysql://ben@db")])
def test_missing_or_contradicting_login_is_refused(user: str | None, target: str | None) -> None:
    with pytest.raises(UsageError):
        parse_login(user, target)
