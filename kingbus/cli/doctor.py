"""`kingbus doctor`: finds problems of the cluster, with their causes and solutions."""

import time
from dataclasses import asdict
from typing import TYPE_CHECKING, Annotated, Any, Final

import typer

from kingbus.cli.common import (
    DEFAULT_ADMIN_URL,
    Admin,
    Json,
    PasswordFile,
    TokenFile,
    UsageError,
    complain,
    password,
    say,
    show_json,
)
from kingbus.cli.diagnosis.finding import BROKEN, EXIT_CODES, Finding, worst_first, worst_of
from kingbus.cli.glance import replica_names
from kingbus.cli.status import facts_of

if TYPE_CHECKING:
    from collections.abc import Sequence
    from pathlib import Path

    from kingbus.secrets import Secret

_REPLICA_HINT: Final = "with --replica-user NAME, doctor also checks what they have applied"


def doctor(
    replica_user: Annotated[
        str,
        typer.Option(
            "--replica-user",
            help="Also check what each attached replica has applied, with this user, who needs "
            "REPLICATION CLIENT there.",
        ),
    ] = "",
    password_file: PasswordFile = None,
    admin: Admin = DEFAULT_ADMIN_URL,
    token_file: TokenFile = None,
    as_json: Json = False,
) -> None:
    """Find problems of the whole cluster, with cause and solution, the worst first.

    Exits with 0 if nothing is found, 1 for warnings, 2 if something is broken. The password of
    --replica-user is in --password-file or KINGBUS_REPLICA_PASSWORD.
    """
    from kingbus.admin.client import AdminApiError, UntrustedError
    from kingbus.cli.diagnosis.examination import examined

    secret = _password_of(replica_user, password_file)
    silent: list[dict[str, str]] = []
    is_alone = False
    try:
        facts = facts_of(admin, token_file)
    except AdminApiError as error:
        if error.status or isinstance(error, UntrustedError):
            raise  # it answers, so the token or --ca is wrong
        findings = [_unanswered(admin, error)]
    else:
        findings = examined(facts, time.time())
        is_alone = len(facts["cluster"]) == 1
        if secret is not None:
            of_replicas, silent = _ask_replicas(facts, replica_user, secret)
            findings = worst_first([*findings, *of_replicas])
        elif _attached(facts):
            silent = [{"subject": "replicas", "reason": _REPLICA_HINT}]
    status = worst_of(findings)
    if as_json:
        told = [_told(each) for each in findings]
        show_json({"status": status, "findings": told, "not_asked": silent})
    else:
        _show(findings, is_alone=is_alone)
        for each in silent:
            complain(f"kingbus: not checked: {each['subject']}: {each['reason']}")
    if code := EXIT_CODES[status]:
        raise typer.Exit(code)


def _password_of(user: str, file: "Path | None") -> "Secret | None":
    """The password; None if no replica will be asked."""
    from kingbus.secrets import Secret

    if not user:
        if file is not None:
            raise UsageError("--password-file is for --replica-user")
        return None
    found = password(file, "KINGBUS_REPLICA_PASSWORD")
    if found is None:
        raise UsageError(
            "--replica-user needs its password: --password-file or KINGBUS_REPLICA_PASSWORD"
        )
    return Secret(found)


def _ask_replicas(
    facts: dict[str, Any], user: str, secret: "Secret"
) -> tuple[list[Finding], list[dict[str, str]]]:
    """The replicas' own status, and the replicas that did not provide it."""
    from kingbus.cli.diagnosis.applying import applying, of_relay
    from kingbus.cli.replica_servers import ask_all

    findings: list[Finding] = []
    silent = []
    names = replica_names(facts)
    for replica, answer in ask_all(_attached(facts), user, secret):
        name = f"replica {names.of(replica)}"
        if isinstance(answer, str):
            silent.append({"subject": name, "reason": answer})
        else:
            findings += applying(name, of_relay(answer, facts))
    return findings, silent


def _attached(facts: dict[str, Any]) -> list[dict[str, Any]]:
    told = facts["cluster_status"]
    found: list[dict[str, Any]] = told["replicas"] if told else facts["server"]["slaves"]
    return found


def _unanswered(admin: str, error: Exception) -> Finding:
    return Finding(
        severity=BROKEN,
        code="node-silent",
        subject=f"node {admin}",
        problem="it does not answer, so the state of the cluster is unknown",
        cause=str(error),
        action="try another member: --admin URL. If none answers, start them: `kingbus run "
        "--config FILE`",
    )


def _told(finding: Finding) -> dict[str, str | None]:
    return {name: text or None for name, text in asdict(finding).items()}


def _show(findings: "Sequence[Finding]", *, is_alone: bool) -> None:
    if not findings:
        say("OK nothing found" + ("; a single member has no redundancy" if is_alone else ""))
    for each in findings:
        say(f"{each.severity} {each.subject}: {each.problem}")
        if each.cause:
            say(f"  cause: {each.cause}")
        if each.action:
            say(f"  to do: {each.action}")
