"""`kingbus source candidates` and `failover`: compare the possible next sources, and switch to one of them."""

import re
from contextlib import ExitStack, suppress
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from kingbus.base.api_types import CandidateData, FailoverData
from kingbus.base.errors import KingbusError
from kingbus.base.texts import add_channel_option_to_commands, quote_shell_word, quote_shell_words
from kingbus.cli.common.any_member import ClusterConnection, ServerBehindError, repeat_while_searching
from kingbus.cli.common.connection import create_admin_client
from kingbus.cli.common.operator_login import build_operator_account, parse_address_option
from kingbus.cli.common.option_values import parse_duration_option, parse_place_option
from kingbus.cli.common.options import (
    DEFAULT_ADMIN_URL,
    AdminUrlOption,
    ChannelOption,
    JsonOutputOption,
    TokenFileOption,
)
from kingbus.cli.common.outcomes import ExitCode, UsageError
from kingbus.cli.common.output import print_prose, print_stderr, print_stdout, show_json, show_table
from kingbus.failover.commands.shared import (
    OperatorPasswordFileOption,
    interruptible,
    run_hook,
    show_notes,
    spell_as_recorded,
)
from kingbus.failover.shared.next_source import API_REQUEST_SECONDS_MAX, FailoverRequest
from kingbus.relay.source.choice.codes import SourceDecisionCode

if TYPE_CHECKING:
    from kingbus.failover.promotion.runner import PromotionOptions

DEFAULT_PROMOTE_WAIT_SECONDS = 120.0
"""How long `kingbus source failover --as` waits for the new source to catch up if --wait is not given."""
_WARNING_SECONDS_MAX = 2.0

_CANDIDATE_TABLE_COLUMNS = {
    "mysql_addr": "address",
    "verdict": "verdict",
    "behind": "behind",
    "missing_transactions": "missing",
    "extra_transactions": "extra",
    "version": "version",
}


def candidates(
    to: Annotated[str, typer.Option("--to", help="Log in at this HOST:PORT, and compare only that server.")] = "",
    send_password: Annotated[
        bool,
        typer.Option(
            "--send-password",
            help="With --to: send the source's replication password itself to that server if the server asks for it.",
        ),
    ] = False,
    channel: ChannelOption = "",
    admin: AdminUrlOption = DEFAULT_ADMIN_URL,
    token_file: TokenFileOption = None,
    as_json: JsonOutputOption = False,
) -> None:
    """Compare the transactions of each possible new source with the relay's, and list the attached replicas."""
    if send_password and not to:
        raise UsageError("--send-password needs --to")
    to = spell_as_recorded(to, admin, token_file, channel)
    with create_admin_client(admin, token_file) as api:
        found = api.get_binlog_syncer_candidates(
            to=to or None, send_password=send_password or None, channel=channel, seconds=API_REQUEST_SECONDS_MAX
        )
    found = [_mark_unfit_if_rows_may_differ(each) for each in found]
    if as_json:
        show_json(found)
        return
    show_table([_build_candidate_row(each) for each in found], _CANDIDATE_TABLE_COLUMNS)
    for each in found:
        sets = {"lacks": each["missing_gtid_set"], "alone has": each["extra_gtid_set"]}
        differences = [f"{what} {gtids}" for what, gtids in sets.items() if gtids]
        for text in (*differences, each["reason"], each["hint"]):
            if text:
                print_prose(f"{each['mysql_addr']}: {text.removeprefix(each['mysql_addr'] + ': ')}")


def _mark_unfit_if_rows_may_differ(row: CandidateData) -> CandidateData:
    """Change a failover candidate's verdict to "unfit" if the cluster suspects that the server's rows differ from the
    source's, for example after a crash. The CLI must do this itself, because for `kingbus source candidates --to` the
    node compares only GTIDs.
    """
    if row["verdict"] not in {"ready", "behind"} or not (reason := row.get("suspect")):
        return row
    from kingbus.failover.fitness import build_possible_row_loss_obstacle
    from kingbus.relay.state.instances import DatabaseInstance

    identity = (row["server_uuid"] or "").lower()
    found = build_possible_row_loss_obstacle(
        DatabaseInstance(address=row["mysql_addr"], identity=identity, suspect=reason)
    )
    return row | {"verdict": "unfit", "code": found.obstacle_kind, "reason": found.reason, "hint": found.hint}


def failover(
    to: Annotated[
        str, typer.Option("--to", help="HOST:PORT of the new source (default: the next stored candidate).")
    ] = "",
    at: Annotated[
        str,
        typer.Option(
            "--at",
            metavar="PLACE",
            help="Without GTIDs: FILE:POSITION in the new source's own binary log, where it stood when it took over "
            "(default: the relay finds that place).",
        ),
    ] = "",
    user: Annotated[
        str | None,
        typer.Option(
            "--as",
            metavar="USER",
            help="Do the whole failover, logged in to both servers as this user: make the old "
            "source read-only, and the new one detached and writable, with semi-sync as it was.",
        ),
    ] = None,
    target_password_file: OperatorPasswordFileOption = None,
    listener: Annotated[
        list[str] | None,
        typer.Option(
            "--listener",
            help="With --as: HOST:PORT where the candidate reaches the relay, if it has to be "
            "attached (default: every member's listener).",
        ),
    ] = None,
    kill_after: Annotated[
        str,
        typer.Option(
            "--kill-after",
            metavar="DURATION",
            help="With --as: kill the sessions that have kept the old source from becoming read-only for this long, "
            "such as 1s. By default the command waits for them.",
        ),
    ] = "",
    wait: Annotated[
        str,
        typer.Option(
            "--wait",
            help="Wait at most this long, such as 10m, for the relay to read the rest of the old source's binlog and "
            "for the new source to catch up (with --as by default 120s).",
        ),
    ] = "",
    accept_errant: Annotated[
        str,
        typer.Option(
            "--accept-errant",
            metavar="SET",
            help="Accept this GTID set of errant transactions, which only the new source "
            "has, and relay them to all replicas. Readers go on without those that it has purged. "
            "Without GTIDs: the FILE:POSITION of the first one to relay.",
        ),
    ] = "",
    leave_out: Annotated[
        str,
        typer.Option(
            "--leave-out",
            metavar="SET",
            help="Accept this GTID set of errant transactions, and let all readers go on without them, as after a "
            "copy. Only for MySQL with GTIDs.",
        ),
    ] = "",
    accept_loss: Annotated[
        bool, typer.Option("--accept-loss", help="Go on without the transactions that only the old source has.")
    ] = False,
    accept_unproven: Annotated[
        bool,
        typer.Option(
            "--accept-unproven", help="Go on although no transaction of the candidate can be compared with the relay's."
        ),
    ] = False,
    accept_settings: Annotated[
        bool,
        typer.Option(
            "--accept-settings",
            help="With --as: go on although the candidate's settings would give statements other results.",
        ),
    ] = False,
    attach: Annotated[
        str,
        typer.Option(
            "--attach",
            help="With --wait: a shell command to run here once if the candidate is behind and "
            "does not replicate from the relay. It gets NEW_SOURCE_HOST and NEW_SOURCE_PORT.",
        ),
    ] = "",
    hook: Annotated[
        str,
        typer.Option(
            "--hook",
            help="A shell command to run here once the relay pulls from the new source, such as "
            "one that moves the applications. It gets NEW_SOURCE_HOST and NEW_SOURCE_PORT.",
        ),
    ] = "",
    channel: ChannelOption = "",
    admin: AdminUrlOption = DEFAULT_ADMIN_URL,
    token_file: TokenFileOption = None,
    as_json: JsonOutputOption = False,
) -> None:
    """Switch the relay to another source. With --as, also promote that replica.

    The new source must first have every transaction that the relay has.

    Exit code 3 means that the new source was not ready within --wait, or after 10 s without writes, and the source is
    unchanged. Exit code 4 means that the source has changed, but --hook has failed, or scheduled events, accounts or
    settings are left to you.
    """
    seconds = parse_duration_option("--wait", wait) if wait else 0.0
    to = spell_as_recorded(to, admin, token_file, channel)
    request = FailoverRequest(
        candidate_address=to and str(parse_address_option("--to", to)),
        channel=channel,
        place=at and parse_place_option("--at", at),
        accepted_errant_gtids=accept_errant,
        left_out_gtids=leave_out,
        accept_loss=accept_loss,
        accept_unproven_history=accept_unproven,
    )
    if user is None and (target_password_file is not None or listener):
        raise UsageError("--target-password-file and --listener need --as")
    if user is not None and at:
        raise UsageError("--at is for a relay without GTIDs, and --as needs them")
    if user is None and (kill_after or accept_settings):
        raise UsageError("--kill-after and --accept-settings need --as")
    if attach and not seconds and user is None:
        raise UsageError("--attach needs --wait")
    options = None
    if user is not None:
        seconds = seconds if wait else DEFAULT_PROMOTE_WAIT_SECONDS
        options = _build_promotion_options(request, user, target_password_file, listener or [], attach, seconds)
        if kill_after:
            options = replace(options, kill_after_seconds=parse_duration_option("--kill-after", kill_after))
    with ExitStack() as stack:
        member = ClusterConnection(stack, admin, token_file)
        values = {
            "--target-password-file": target_password_file,
            "--kill-after": kill_after,
            "--wait": wait,
            "--attach": attach,
            "--hook": hook,
        }
        given = [word for name, value in values.items() if value for word in (name, str(value))]
        given += ["--accept-settings"] if accept_settings else []
        options = options and replace(options, accepts_other_settings=accept_settings)
        options = _look_before_switch(member, request, options)
        if options is not None:
            reply = _run_promotion(member, options, given, as_json=as_json)
        else:
            reply = _switch_relay(member, request, seconds, attach, given)
        address = reply["mysql_addr"]
        if hook and options is None:
            from kingbus.failover.promotion.relay_only import wait_until_relay_replicates

            wait_until_relay_replicates(member, channel, address)
        if as_json:
            show_json(reply)
        else:
            print_stdout(f"pulling from {address}")
            show_notes(reply["notes"], channel)
        status = run_hook(hook, address) if hook else 0
        undone = [f"the hook ended with exit code {status}"] if status else []
        # This comes after the hook, which may redirect the applications, and should not be delayed.
        if options is not None:
            undone += _look_after_promotion(member, channel, accepts_settings=accept_settings)
    if undone:
        print_stderr(f"kingbus: the relay pulls from {address}, but {', and '.join(undone)}")
        raise typer.Exit(ExitCode.NOT_EXACT)


def _look_after_promotion(member: ClusterConnection, channel: str, *, accepts_settings: bool) -> list[str]:
    """Wait until semi-sync protects the new source's commits, and say what is left undone."""
    from kingbus.failover.review.preview import list_undone
    from kingbus.failover.shared.relay import wait_for_commit_safety_record

    show_notes(wait_for_commit_safety_record(member, channel), channel)
    try:
        names = list_undone(member.api.get_binlog_syncer_status(channel=channel), accepts_settings=accepts_settings)
    except KingbusError as error:
        return [f"it is unknown what the promotion has left undone: {error}"]
    return [f"that server lacks {' and '.join(names)} of the former source; see `kingbus status`"] if names else []


def _look_before_switch(
    member: ClusterConnection, request: FailoverRequest, options: PromotionOptions | None
) -> PromotionOptions | None:
    """Print what readers and applications would miss. Return the options with what was read of the source.

    A slow or missing answer must not hold up the switch. Raises UnacceptedRiskError for a switchover.
    """
    try:
        status = member.api.get_binlog_syncer_status(channel=request.channel, seconds=_WARNING_SECONDS_MAX)
    except KingbusError:
        return options
    source, warnings = status["current_addr"] or status["mysql_addr"], [status["file_names_warning"]]
    if source and source != request.candidate_address:
        is_lost = status.get("code") == SourceDecisionCode.UNREACHABLE
        if options is not None:
            from kingbus.failover.review.preview import Preview, require_same_results

            preview = Preview(member, request.channel, options.account, request.candidate_address)
            warnings += preview.list_warnings(status, source)
            if preview.former is not None and not options.accepts_other_settings:
                require_same_results(status, preview.former.behaviour, options.account, request.candidate_address)
            options, is_lost = replace(options, former_source=preview.former), preview.former is None
        if is_lost and not status["semi_sync"]:
            warnings.append(f"if {source} is lost, its last commits may be too: the relay has no semi-sync")
    for each in filter(None, warnings):
        print_stderr(f"kingbus: warning: {each}")
    return options


def _build_promotion_options(
    request: FailoverRequest, user: str, file: Path | None, listeners: list[str], attach: str, seconds: float
) -> PromotionOptions:
    if not request.candidate_address:
        raise UsageError(
            "--as needs --to, so that repeating the command promotes the same server",
            hint="kingbus source candidates",
        )
    from kingbus.failover.promotion.runner import PromotionOptions

    to = str(parse_address_option("--to", request.candidate_address))
    return PromotionOptions(
        failover_request=replace(request, candidate_address=to),
        account=build_operator_account("--as", user, file, servers=[to]),
        timeout_seconds=seconds,
        relay_addresses=[parse_address_option("--listener", each) for each in listeners],
        attach_hook=(lambda: _run_attach_command(attach, to)) if attach else None,
    )


def _carry_options_into_advice(text: str, options: PromotionOptions, given: list[str]) -> str:
    """Add this promotion's options, which a node does not know, to its advice to repeat the failover and accept a risk.

    `given` has the options whose text is not kept in `options`.
    """
    request, account = options.failover_request, options.account
    words = ["--as", account.user, *account.login_policy.tls_command_line_options(), *given]
    words += (word for each in options.relay_addresses for word in ("--listener", str(each)))
    if accepted := request.accepted_errant_gtids:
        option = "--accept-errant"
        if f"{option} " in text:
            # The node names only the GTIDs that are not accepted yet, and a repeated option would replace the first.
            text = text.replace(f"{option} ", f"{option} {quote_shell_word(accepted)},")
        else:
            words += option, accepted
    if request.left_out_gtids and "--leave-out " not in text:
        words += "--leave-out", request.left_out_gtids
    if request.accept_loss:
        words.append("--accept-loss")
    if request.accept_unproven_history:
        words.append("--accept-unproven")
    to = f"--to {quote_shell_word(request.candidate_address)}"
    advised = re.escape(to) + r"(?: --as USER)?(?=((?: --(?:accept-[a-z]+|leave-out)(?: [\w:.,-]*\d| SET)?)+))"

    def complete(found: re.Match[str]) -> str:
        repeated = {"--accept-loss", "--accept-unproven"}.intersection(re.findall("--[a-z-]+", found[1]))
        return f"{to} {quote_shell_words([each for each in words if each not in repeated])}"

    return re.sub(advised, complete, text)


def _run_promotion(
    member: ClusterConnection, options: PromotionOptions, given: list[str], *, as_json: bool
) -> FailoverData:
    from kingbus.failover.promotion.runner import Promotion
    from kingbus.failover.shared.loop import SourceSwitchTimeoutError

    promotion = Promotion(member, options, print_stderr if as_json else print_stdout)
    channel = options.failover_request.channel
    try:
        with interruptible():
            promotion.run()
    except (KingbusError, KeyboardInterrupt) as error:
        why = error.explain() if isinstance(error, KingbusError) else "interrupted"
        why = _carry_options_into_advice(add_channel_option_to_commands(why, channel), options, given)
        print_stderr(f"kingbus: {why}")
        show_notes(promotion.notes, channel)
        raise typer.Exit(
            ExitCode.NOT_IN_TIME if isinstance(error, SourceSwitchTimeoutError) else ExitCode.FAILED
        ) from error
    return {"mysql_addr": options.failover_request.candidate_address, "notes": list(dict.fromkeys(promotion.notes))}


def _switch_relay(
    member: ClusterConnection, request: FailoverRequest, seconds: float, attach: str, given: list[str]
) -> FailoverData:
    """Switch only the relay, and give the new source `seconds` to catch up.

    `given` has the options that a node does not know, and so cannot repeat in its advice.
    """
    from kingbus.failover.shared.loop import SourceSwitchTimeoutError

    def report(line: str) -> None:
        print_stderr(f"kingbus: {line}")

    try:
        if seconds and not request.place:
            from kingbus.failover.promotion.relay_only import PlaceNeededError, RelaySourceSwitch

            to = request.candidate_address or _default_failover_address(member, request.channel)
            request = replace(request, candidate_address=to)
            run_attach = (lambda: _run_attach_command(attach, to)) if attach else None
            with suppress(PlaceNeededError):
                return RelaySourceSwitch(member, request, seconds=seconds, attach=run_attach, report=report).run()
        if attach:
            raise UsageError("--attach needs a relay with GTIDs")
        return repeat_while_searching(
            member,
            lambda api, is_again: request.switch_relay_to_candidate(api, is_repeatable=is_again),
            report,
            catch_up_seconds=seconds,
        )
    except KingbusError as error:
        advised = r"source failover --to \S+(?=(?: --as USER)? --(?:accept-|leave-out|at ))"
        if given:
            error.hint = re.sub(advised, lambda found: f"{found[0]} {quote_shell_words(given)}", error.hint)
        if not isinstance(error, SourceSwitchTimeoutError | ServerBehindError):
            raise
        report(error.explain())
        raise typer.Exit(ExitCode.NOT_IN_TIME) from error


def _default_failover_address(member: ClusterConnection, channel: str) -> str:
    """Return the address of the server that `kingbus source failover` switches to when --to is not given. Raises
    UsageError if no other possible source is configured.
    """
    found = member.api.get_binlog_syncer_candidates(channel=channel, seconds=API_REQUEST_SECONDS_MAX)
    if following := [server["mysql_addr"] for server in found if server["is_next"]]:
        return following[0]
    fit = [server["mysql_addr"] for server in found if server["verdict"] in {"ready", "behind"}]
    raise UsageError(
        "no other candidate is stored as a possible source: choose the new source with --to",
        hint=f"for example {fit[0]}" if fit else "kingbus source candidates",
    )


def _run_attach_command(command: str, address: str) -> None:
    print_stderr(f"kingbus: attaching {address} to the relay")
    if status := run_hook(command, address):
        raise KingbusError(f"--attach ended with exit code {status}; the relay keeps its source")


def _build_candidate_row(candidate: CandidateData) -> dict[str, object]:
    seconds = candidate["seconds_behind"]
    row: dict[str, object] = {**candidate, "behind": None if seconds is None else f"{seconds} s"}
    # The candidate has not answered, so its transaction counts are unknown rather than zero.
    if candidate["version"] is None:
        row |= {"missing_transactions": None, "extra_transactions": None}
    return row
