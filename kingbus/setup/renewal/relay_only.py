"""Replaces the relay's password at a relay-only site, with the privileges of a managed server's administrator."""

from collections.abc import Iterator
from contextlib import closing
from dataclasses import replace

from kingbus.mysql.servers.server import AdminServerConnection
from kingbus.setup.folder.site import SetupError
from kingbus.setup.renewal import passwords
from kingbus.setup.renewal.runner import Renewal
from kingbus.setup.running import checks, logged_accounts
from kingbus.setup.running.accounts import AccountState
from kingbus.setup.running.state import SiteState


class RelayOnlyRenewal(Renewal):
    """An interim account stands in while the password changes, so the relay can log in after any interruption."""

    def _list_steps_at_servers(self) -> list[str]:
        name = self._site.relay.name
        return [] if self._site.login else [f"replace the password of {name} at the primary, and end its sessions"]

    def _check_servers(self, state: SiteState, _skipped: object) -> None:
        if self._site.login:
            return
        primary = checks.find_primary(self._site, state)
        checks.require_logged_accounts(self._site, primary)
        if not primary.facts.grants.has_privilege("PROCESS"):
            raise SetupError(
                f"{primary.facts.grants.account} cannot see the relay's sessions at {primary.address}",
                hint="give --as an administrator who has the privilege PROCESS",
            )

    def _renew_at_servers(self, state: SiteState) -> None:
        relay, user, primary = self._site.relay, self._read_relay_user(), checks.find_primary(self._site, state)
        interim = passwords.generate_interim(relay)
        if self._site.login:
            return
        if user not in {relay.name, interim.name}:
            self.notes.append(f"the relay pulls as {user}, whose password is not the folder's and stays as it is")
        with closing(self._operator.create_server_connection(primary.address)) as server:
            if user == relay.name:
                logged_accounts.drop(server, interim.name)
                logged_accounts.create(server, interim, primary.facts, like=relay.name)
                self._switch_relay(interim)
            # A server that keeps a history would refuse the password that an interrupted run has set.
            if not self._is_accepted(server):
                logged_accounts.set_password(server, relay)
            self._report(f"replaced the password of {relay.name} at {primary.address}")
            self._end_old_sessions(server)
            if user in {relay.name, interim.name}:
                self._switch_relay(relay)
            logged_accounts.drop(server, interim.name)

    def _is_accepted(self, server: AdminServerConnection) -> bool:
        return logged_accounts.examine(server, self._operator, self._site) is AccountState.READY

    def _end_old_sessions(self, server: AdminServerConnection) -> None:
        """Log in as the account itself, because only its own user may end a session without SUPER."""
        relay = self._site.relay
        if not self._is_accepted(server):
            self.notes.append(f"this machine cannot log in as {relay.name}, so its earlier sessions were not ended")
            return
        login = replace(self._operator, user=relay.name, password=relay.password)
        with closing(login.create_server_connection(server.address)) as own:
            passwords.end_sessions(own, relay.name)

    def _list_leftovers(self, _state: SiteState) -> Iterator[str]:
        yield "the users of connectors and replicas keep their passwords; `kingbus user set` changes them"
