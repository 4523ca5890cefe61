"""Implements `kingbus source guard`, a long-running process that promotes a replica automatically when the
source dies.
"""

import gc
import os
import socket
import threading
import time
from collections.abc import Callable
from contextlib import ExitStack, suppress
from dataclasses import replace
from functools import partial
from hashlib import sha256
from pathlib import Path
from typing import Annotated, Final

import typer

from kingbus.admin.api.client import AdminApiError, NoReplyError
from kingbus.admin.api.codes import WRONG_LOGIN
from kingbus.base.errors import KingbusError
from kingbus.base.files import folder_exists, path_exists, replace_file_atomically
from kingbus.base.inputs.values import parse_comma_separated_list
from kingbus.base.security.login_files import read_login_file
from kingbus.base.texts import add_channel_option_to_commands
from kingbus.cli.common import trust
from kingbus.cli.common.any_member import MEMBER_REQUEST_SECONDS_MAX, ClusterConnection
from kingbus.cli.common.operator_login import (
    AdminUserOption,
    TargetPasswordFileOption,
    build_operator_account,
    parse_address_option,
)
from kingbus.cli.common.option_values import parse_duration_option
from kingbus.cli.common.options import DEFAULT_ADMIN_URL, AdminUrlOption, ChannelOption, TokenFileOption
from kingbus.cli.common.outcomes import UsageError
from kingbus.cli.common.output import print_prose
from kingbus.failover.commands.failover import DEFAULT_PROMOTE_WAIT_SECONDS
from kingbus.failover.commands.shared import (
    RelayListenersOption,
    ReplicaUserOption,
    SaveToDirectoryOption,
    interruptible,
    read_replica_user_credentials,
    run_hook,
)
from kingbus.failover.shared.next_source import FailoverRequest

_GARBAGE_COLLECTION_THRESHOLD = 700
_CONNECT_RETRY_SECONDS = 1.0
_LOGIN_RETRY_SECONDS = 2.0

_CHECK_SECONDS: Final = 3.0


def guard(
    user: AdminUserOption,
    candidate: Annotated[
        list[str] | None,
        typer.Option(
            "--candidate",
            metavar="HOST:PORT",
            help="A server that may be promoted, which ends its --no-promote; repeat it. Among equal priorities the "
            "first is preferred. By default, those of `kingbus instance list`.",
        ),
    ] = None,
    more: Annotated[list[str] | None, typer.Argument(metavar="[HOST:PORT]...", help="Further candidates.")] = None,
    cool_down: Annotated[
        str, typer.Option("--cool-down", metavar="DURATION", help="Minimum time between two automatic failovers.")
    ] = "10m",
    patience: Annotated[
        str,
        typer.Option(
            "--patience", metavar="DURATION", help="Wait this long for a lost source to return before replacing it."
        ),
    ] = "0s",
    hook: Annotated[
        str,
        typer.Option(
            "--hook", help="A shell command to run here after a promotion. It gets NEW_SOURCE_HOST and NEW_SOURCE_PORT."
        ),
    ] = "",
    save_to: SaveToDirectoryOption = Path(),
    replica_user: ReplicaUserOption = "",
    listener: RelayListenersOption = None,
    target_password_file: TargetPasswordFileOption = None,
    channel: ChannelOption = "",
    admin: AdminUrlOption = DEFAULT_ADMIN_URL,
    token_file: TokenFileOption = None,
) -> None:
    """Run automatic failover: promote a replica when the source dies, and put restarted servers back into their roles.

    This process (a guard) runs until it is stopped, needs semi-sync, and never accepts a loss of transactions. Several
    guards may run at once. A guard waits for accounts that do not exist yet.
    """
    from kingbus.failover.guard.home import MachineNote
    from kingbus.failover.guard.runner import Guard, GuardOptions
    from kingbus.failover.guard.start_watch import StartWatch, find_root
    from kingbus.failover.promotion.runner import PromotionOptions
    from kingbus.failover.rejoin.options import RejoinOptions

    def report(line: str) -> None:
        text = add_channel_option_to_commands(line, channel)
        print_prose(f"{time.strftime('%FT%TZ', time.gmtime())} {text}", whole="kingbus source candidates --json")

    texts = [*(candidate or ()), *(more or ())]
    named = [each for text in texts for each in parse_comma_separated_list(text) or [text]]
    candidates = list(dict.fromkeys(str(parse_address_option("--candidate", each)) for each in named))
    account = build_operator_account("--as", user, target_password_file, servers=None)
    listeners = [parse_address_option("--listener", each) for each in listener or ()]
    if not (folder_exists(save_to) and os.access(save_to, os.W_OK)):
        raise UsageError(f"--save-to: {save_to.absolute()} is not a writable directory")
    options = GuardOptions(
        name=f"{socket.gethostname()}/{os.getpid()}",
        candidates=candidates,
        cool_down_seconds=parse_duration_option("--cool-down", cool_down),
        failover_delay_seconds=parse_duration_option("--patience", patience),
        promotion_options=PromotionOptions(
            failover_request=FailoverRequest(candidate_address="", channel=channel),
            account=account,
            timeout_seconds=DEFAULT_PROMOTE_WAIT_SECONDS,
            relay_addresses=listeners,
            by_guard=True,
        ),
        rejoin_options=RejoinOptions(
            address="",
            account=account,
            channel=channel,
            undo_unreplicated=True,
            undoes_only_unconfirmed=True,
            undone_changes_save_path=save_to,
            replica_credentials=read_replica_user_credentials(replica_user),
            relay_listener_addresses=listeners,
        ),
        start_watch=StartWatch(find_root(save_to)),
        after_promotion_hook=partial(run_hook, hook) if hook else None,
        read_secrets_revision=lambda: min(read_login_file(e).revision for e in (target_password_file, token_file)),
    )
    # Short commands hardly collect garbage, but each report of a guard leaves cycles behind.
    gc.freeze()
    gc.set_threshold(_GARBAGE_COLLECTION_THRESHOLD)
    with ExitStack() as stack, interruptible():
        guard_trust = GuardTrust(token_file, save_to, report)
        guard_trust.resume()
        connection = _connect_when_relay_is_up(stack, admin, token_file, report)
        note = MachineNote(save_to, connection.api.url, admin_urls=connection.admin_urls)
        if reason := note.explain_foreign_node():
            report(reason)
            while note.explain_foreign_node():
                time.sleep(_CONNECT_RETRY_SECONDS)
        threading.Thread(target=guard_trust.watch, args=(connection,), daemon=True).start()
        Guard(connection, replace(options, machine_note=note), report).run()


def _connect_when_relay_is_up(
    stack: ExitStack, admin: str, token_file: Path | None, report: Callable[[str], None]
) -> ClusterConnection:
    """Connect to the admin API, waiting for the nodes to start and for the guard's account."""
    said = ""
    while True:
        try:
            with ExitStack() as attempt:
                ClusterConnection(attempt, admin, token_file)
            return ClusterConnection(stack, admin, token_file)
        except AdminApiError as error:
            if isinstance(error, NoReplyError) or error.status == 503:
                line, pause = f"waiting for the relay: {error.explain()}", _CONNECT_RETRY_SECONDS
            elif error.code == WRONG_LOGIN:
                line = "waiting for the guard's account in the cluster: it does not exist yet, or its password differs"
                pause = _LOGIN_RETRY_SECONDS
            else:
                raise
        if line != said:
            report(said := line)
        time.sleep(pause)


class GuardTrust:
    """Ends a guard's trust in the former cluster key, with which a thief could pose as a node and get the new token.

    The --ca file of `setup update --new-secrets` has the new key's authorities, and then the former ones. Once the
    cluster uses the new key, the guard keeps a copy without the former ones in `directory`, and uses that, also after a
    restart. Call `resume` before connecting, and then `watch` in a thread.
    """

    def __init__(self, token_file: Path | None, directory: Path, report: Callable[[str], None]) -> None:
        self._given = trust.current_https_options()["--ca"]
        self._token_file = token_file
        self._directory = directory
        self._report = report
        self._used: Path | None = None

    def resume(self) -> None:
        if (text := self._read_given()) and path_exists(copy := self._name_copy(text)):
            trust.replace_ca_option(copy)
            self._used = copy

    def watch(self, connection: ClusterConnection) -> None:
        while self._given:
            with suppress(KingbusError, OSError):
                if (text := self._read_given()) and self._name_copy(text) != self._used:
                    self._narrow(connection, text)
            time.sleep(_CHECK_SECONDS)

    def _read_given(self) -> str:
        """Return the text of the --ca file, or "" unless the guard's files bridge a change of secrets."""
        has_revision = read_login_file(self._token_file).revision
        return trust.read_ca_certificates(self._given) if self._given and has_revision else ""

    def _name_copy(self, text: str) -> Path:
        return self._directory / f"ca-{sha256(text.encode()).hexdigest()[:16]}.pem"

    def _narrow(self, connection: ClusterConnection, text: str) -> None:
        from kingbus.base.security.authority import drop_former_authorities

        present = connection.api.get_authority(seconds=MEMBER_REQUEST_SECONDS_MAX)["fingerprint"]
        kept = drop_former_authorities(text, present)
        # With nothing to drop, `setup install` has not written the new file yet.
        if 0 < kept.count("BEGIN") < text.count("BEGIN"):
            replace_file_atomically(self._name_copy(text), kept.encode(), mode=0o600)
            self.resume()
            connection.reconnect()
            self._report("the cluster has its new key, so the former one is no longer trusted")
