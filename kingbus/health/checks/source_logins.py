"""Findings about the accounts that run users' statements at the source. Pure."""

from collections.abc import Iterable, Iterator

from kingbus.api_types import SourceLoginData
from kingbus.health.checks.finding import Finding, finding
from kingbus.texts import plain, shell_arguments


def user_of(login: SourceLoginData) -> str:
    """Return the name of a relay user as it appears in the subject of a finding."""
    return plain(f"user {login['name']}@{login['host']}".removesuffix("@%"))


def refused_logins(logins: Iterable[SourceLoginData]) -> Iterator[Finding]:
    """Report the users whose account the source refuses. An unreachable source is reported by other
    checks.
    """
    for login in logins:
        if login["result"] != "refused":
            continue
        command = "kingbus user set " + shell_arguments(
            login["name"],
            host="" if login["host"] == "%" else login["host"],
            channel=login["channel"],
            queries_password_file="FILE",
        )
        yield finding(
            "queries-refused",
            user_of(login),
            f"its statements fail, as the source refuses the account {plain(login['queries_as'])}",
            cause=login["reason"],
            action=command,
            advice=f"store the account's password: `{command}`. If the account is locked, expired "
            "or missing, or is not for this node's host, correct that at the source",
        )
