"""The health check for relay users whose SQL statements are forwarded to the source server under another account
(`--queries-as`). This module does no I/O.
"""

from collections.abc import Iterable, Iterator

from kingbus.admin.health.checks.finding import Finding, build_finding
from kingbus.admin.health.report import ClusterHealthReport
from kingbus.admin.health.status_rows import receiver_status_by_channel
from kingbus.admin.health.subjects import Subject, SubjectKind
from kingbus.base.api_types import SourceLoginData
from kingbus.base.problems import ProblemCode
from kingbus.base.texts import NEW_RESOURCE_ID_TEXT, escape_and_truncate, format_shell_arguments


def user_subject(login: SourceLoginData) -> Subject:
    """Name a relay user as `NAME@HOST`. The host is omitted if it is `%`."""
    return Subject(SubjectKind.USER, escape_and_truncate(f"{login['name']}@{login['host']}".removesuffix("@%")))


def check_refused_logins(report: ClusterHealthReport) -> Iterator[Finding]:
    """Report the refusals that the leader knows of."""
    for source in receiver_status_by_channel(report).values():
        yield from find_refused_queries_as_logins(source.get("refused_logins", ()))


def drop_retested_refusals(report: ClusterHealthReport, logins: Iterable[SourceLoginData]) -> None:
    """Remove from the report what the leader knows of users for whom `logins` has a newer result."""
    tested = {(each["name"], each["host"]) for each in logins if each["result"] != "unchecked"}
    for source in receiver_status_by_channel(report).values():
        known = source.get("refused_logins", ())
        source["refused_logins"] = [each for each in known if (each["name"], each["host"]) not in tested]


def find_refused_queries_as_logins(logins: Iterable[SourceLoginData]) -> Iterator[Finding]:
    """Report each relay user whose forwarded queries fail because the source server refuses the `--queries-as` account.
    An unreachable source is reported by other checks.
    """
    for login in logins:
        if login["result"] != "refused":
            continue
        action, advice = _advise(login)
        yield build_finding(
            ProblemCode.QUERIES_REFUSED,
            user_subject(login),
            "this user's forwarded statements fail, as the source refuses the account "
            f"{escape_and_truncate(login['queries_as'])}",
            cause=login["reason"],
            action=action,
            advice=f"{advice}. Then `kingbus doctor` tests the login again",
        )


def _advise(login: SourceLoginData) -> tuple[str, str]:
    """Return the action, and the beginning of the advice."""
    otherwise = (
        "If the account is locked, expired or missing, or is not for this node's host, correct that at the source"
    )
    if login.get("queries_login"):
        action = "let every node's AWS identity rds-db:connect as that account"
        return (
            f"{action}; after a blue/green switch, under the new server's resource id",
            f"{action}, which must use AWSAuthenticationPlugin. {NEW_RESOURCE_ID_TEXT}. {otherwise}",
        )
    if login.get("is_account_unusable"):
        action = f"at the source, let {escape_and_truncate(login['queries_as'])} log in from every node again"
        return (
            f"{action}: unlock it, or renew its expired password",
            (
                f"{action}. It may be locked, have an expired password or an unusable plugin, or not be for this "
                f"node's host. If you give it another password, store that: `{_format_password_command(login)}`"
            ),
        )
    command = _format_password_command(login)
    return command, f"store the source account's current password: `{command}`. {otherwise}"


def _format_password_command(login: SourceLoginData) -> str:
    return "kingbus user set " + format_shell_arguments(
        login["name"],
        host="" if login["host"] == "%" else login["host"],
        channel=login["channel"],
        queries_password_file="FILE",
    )
