"""Makes a site accept its folder's new secrets, and no others.

No progress is stored: a repeated run takes every step again, and after each one every client has a login that works. A
guard has both logins. The relay and the replicas can hold only one. The relay's account briefly has two passwords, so
that no commit waits for a new connection. Where that is impossible, and for replicas, an interim account stands in.

At a relay-only site, the relay's password is replaced with the privileges of a managed server's administrator.
"""

from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass, replace
from functools import partial
from http import HTTPStatus
from pathlib import Path
from typing import Final

from kingbus.admin.api.client import AdminApiError
from kingbus.base.texts import quote_shell_word
from kingbus.failover.channel.change import change_channel, read_channel
from kingbus.failover.channel.locks import ServerBusyError, exclusive
from kingbus.failover.shared.loop import DeadlinePassedError, PollingLoop
from kingbus.failover.shared.relay import get_source_address
from kingbus.failover.shared.relay_users import advise_drop
from kingbus.failover.shared.setup_site import name_interim
from kingbus.failover.shared.unlogged import drop_users
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.servers.dialect import quoted
from kingbus.mysql.servers.facts import DatabaseServerFacts
from kingbus.mysql.servers.read_facts import look
from kingbus.mysql.servers.replica_status import ReplicaStatus
from kingbus.mysql.servers.server import AdminServerConnection, OperatorAccount
from kingbus.relay.state.promotion import OPEN
from kingbus.setup.folder.contents import generate_password
from kingbus.setup.folder.folder import Folder
from kingbus.setup.folder.site import DEFAULT_FOLDER, Account, SetupError
from kingbus.setup.renewal import checks, passwords
from kingbus.setup.renewal.cluster import ClusterSecrets
from kingbus.setup.running import logged_accounts
from kingbus.setup.running.accounts import AccountState
from kingbus.setup.running.checks import find_primary, require_logged_accounts
from kingbus.setup.running.nodes import NotYetError, SiteNodes
from kingbus.setup.running.state import SiteState

STEP_SECONDS_MAX: Final = 60.0


@dataclass(eq=False, repr=False)
class Renewal:
    """The part of `setup apply` that replaces the secrets. Its methods block, and raise KingbusError."""

    folder: Folder
    nodes: SiteNodes
    operator: OperatorAccount
    report: Callable[[str], None]
    path: Path = DEFAULT_FOLDER

    def __post_init__(self) -> None:
        self.notes: list[str] = []
        self._site = site = self.folder.site
        self._cluster = ClusterSecrets(self.nodes, self.folder.keys.key_id, self.path)
        self._admins = [site.admin, *([site.guard_admin] if site.kind.has_guards else [])]
        self._machines = list(site.nodes)
        self._users: dict[str, list[str]] = {}
        """The relay's users of each server that stays in the site."""
        self._outdated_guards: list[str] = []

    def check(self, state: SiteState) -> list[str]:
        """Return the lines of the plan. The machines that are still to join or to leave are not checked."""
        site = self._site
        self._check(state, skipped_servers=site.changes.new_servers, skipped_nodes=site.changes.new_nodes)
        admins = " and ".join(each.name for each in self._admins)
        lines = [
            "replace the cluster key, and with it the nodes' certificates",
            f"replace the password{'s' if len(self._admins) > 1 else ''} of {admins} at the cluster",
            *self._list_steps_at_servers(),
        ]
        if names := self._cluster.list_certified():
            lines.append(f"end the client certificates from the old key; issue new ones for {', '.join(names)}")
        return lines

    def run(self, state: SiteState) -> None:
        site, cluster = self._site, self._cluster
        self._wait(lambda: self._check(state))
        # The key comes first, so that the old one opens no new password in the log.
        self._wait(lambda: cluster.rotate_key(self._machines))
        self.report("replaced the cluster key")
        for account in self._admins:
            self._wait(partial(cluster.set_admin_password, account, site.admin))
            self.report(f"replaced the password of {account.name} at the cluster")
        self._wait(cluster.revoke_join_tokens)
        self._renew_at_servers(state)
        self._wait(lambda: self._end_certificates(state))
        self.notes += self._list_leftovers(state)

    def _list_steps_at_servers(self) -> list[str]:
        names = f"{self._site.guard.name} and {self._site.relay.name}"
        return [
            f"replace the passwords of {names} at every server, and end their sessions",
            "replace the replicas' passwords at the relay, and end their sessions",
        ]

    def _renew_at_servers(self, state: SiteState) -> None:
        self._replace_at_servers(self._site.guard)
        self._renew_relay()
        for address, users in self._users.items():
            for user in users:
                self._renew_replica(address, user, state.cluster.names)

    def _check(self, state: SiteState, skipped_servers: Sequence[str] = (), skipped_nodes: Sequence[str] = ()) -> None:
        site, api = self._site, self.nodes.api
        members = {
            each["name"] for each in api.get_cluster() if each["Id"] not in site.changes.retired_members.values()
        }
        if unknown := sorted(members - {node.name for node in site.nodes}):
            foreign = [
                name for name, each in state.cluster.members.items() if name in unknown and not each.has_usual_addresses
            ]
            advice = (
                f"kingbus member remove {quote_shell_word(foreign[0])}, and let it join again afterwards"
                if foreign
                else self._update_command()
            )
            raise SetupError(f"the folder has no bundle for {', '.join(unknown)}", hint=f"run: {advice}")
        self._machines = [node for node in site.nodes if node.name in members and node.name not in skipped_nodes]
        self._cluster.require_installed(self._machines, self._advise_removal)
        self._check_servers(state, {*skipped_servers, *site.changes.retired_servers})
        if api.get_cluster_key()["key_id"] != self._cluster.key_id:
            self._require_replica_certificates(state)
        failover = api.get_binlog_syncer_status()["failover"]
        self._outdated_guards = checks.list_outdated_guards(site, failover, len(self._machines))

    def _check_servers(self, state: SiteState, skipped: Collection[str], /) -> None:
        for address, error in state.silent.items():
            if address not in skipped:
                raise SetupError(f"a server would keep the old passwords: {error}", hint=self._advise_removal(address))
        servers = [each for each in state.servers if each.address not in skipped]
        users, all_facts = self.nodes.api.get_users(), [each.facts for each in servers]
        self._users = {each.address: checks.list_own_users(each, all_facts, users) for each in all_facts}
        status = self.nodes.api.get_binlog_syncer_status()
        if not (status["promotion"] or status["retired"]) and state.cluster.source in self._users:
            # The first primary has never replicated from the relay, so a user of its number is an operator's.
            self._users[state.cluster.source] = []
        for server in servers:
            checks.require_changeable_accounts(self._site, server)
            for user in self._users[server.address]:
                self._find_links(server.facts, user, state.cluster.names)

    def _update_command(self) -> str:
        return f"kingbus setup update {quote_shell_word(str(self.path))} --as {quote_shell_word(self.operator.user)}"

    def _advise_removal(self, what: str) -> str:
        """Advise on a server's address or a node's host that does not answer."""
        host = next((each.host for each in self._site.servers if str(each) == what), what)
        update = self._update_command()
        return (
            f"start it. If a blank machine takes its place: `{update} --replace {quote_shell_word(host)}`. "
            f"To retire it: `{update} --remove {quote_shell_word(what)}`"
        )

    def _replace_at_servers(self, account: Account) -> None:
        for address in self._users:
            with self._lock(address) as server:
                passwords.replace_password(server, self.operator, account)
                self._wait(partial(self._end_sessions, server, account.name))
            self.report(f"replaced the password of {account.name} at {address}")

    def _end_sessions(self, server: AdminServerConnection, user: str) -> None:
        status = self.nodes.api.get_binlog_syncer_status()
        pull = status["status"], status["mysql_user"], get_source_address(status)
        passwords.end_sessions(server, user, keeps_only_dump=pull == ("running", user, server.address))

    def _add_second_password(self, address: str) -> bool:
        with self._lock(address) as server:
            return passwords.add_second_password(server, self.operator, self._site.relay)

    def _read_relay_user(self) -> str:
        found: list[str] = []
        self._wait(lambda: found.append(self.nodes.api.get_binlog_syncer_status()["mysql_user"]))
        return found[0]

    def _renew_relay(self) -> None:
        relay, user = self._site.relay, self._read_relay_user()
        interim = passwords.generate_interim(relay)
        has_both = user == relay.name and all(map(self._add_second_password, self._users))
        if has_both:
            self.report(f"the servers also accept the new password of {relay.name}")
            self._switch_relay(relay)
        elif user == relay.name:
            for address in self._users:
                with self._lock(address) as server:
                    passwords.create_interim(server, interim, relay)
            self._switch_relay(interim)
        self._replace_at_servers(relay)
        if user not in {relay.name, interim.name}:
            self.notes.append(f"the relay pulls as {user}, whose password is not the folder's and stays as it is")
        elif not has_both:
            self._switch_relay(relay)
        for address in self._users:
            with self._lock(address) as server:
                drop_users(server, interim.name)
                passwords.end_sessions(server, interim.name)

    def _switch_relay(self, account: Account) -> None:
        def store() -> str | None:
            try:
                self.nodes.api.put_binlog_syncer_password(
                    {"mysql_user": account.name, "mysql_password": account.password.reveal()}
                )
            except AdminApiError as error:
                if error.status != HTTPStatus.BAD_GATEWAY:
                    raise
                return str(error)
            return None

        def turn() -> str | None:
            status = self.nodes.api.get_binlog_syncer_status()
            if status["status"] == "running":
                with closing(self.operator.create_server_connection(get_source_address(status))) as source:
                    if passwords.is_dumping(source, account.name):
                        return None
            return f"the relay does not pull as {account.name}: {status['error'] or status['status']}"

        self._wait(store)
        self._wait(turn)
        self.report(f"the relay now logs in as {account.name}")

    def _renew_replica(self, address: str, user: str, relay_names: frozenset[str]) -> None:
        own, interim = Account(user, generate_password()), Account(name_interim(user), generate_password())
        with self._lock(address) as server:
            links: list[ReplicaStatus] = []
            self._wait(lambda: links.extend(self._find_links(look(server), user, relay_names)))
            if not links or any(link.user == user for link in links):
                self._wait(lambda: self._cluster.create_replica_user(interim))
                self._switch_links(server, links, interim)
            self._wait(lambda: self._cluster.suspend_replica_user(own))
            self._wait(lambda: self._cluster.await_suspension(user, self._machines))
            self._wait(lambda: self._cluster.resume_replica_user(own))
            self.report(f"replaced the password of {user} at the relay")
            self._switch_links(server, links, own)
            self._wait(lambda: self._cluster.drop_user(interim.name))

    def _find_links(self, facts: DatabaseServerFacts, user: str, relay_names: frozenset[str]) -> list[ReplicaStatus]:
        """Return the channels that log in as `user` or its stand-in. Refuse if they cannot take another login now."""
        names = {user, name_interim(user)}
        links = [link for link in checks.list_relay_links(facts, relay_names) if link.user in names]
        purged = GtidSet.parse(self.nodes.api.get_binlog_syncer_status()["purged_gtid_set"])
        checks.require_restartable(facts, links, purged)
        return links

    def _switch_links(self, server: AdminServerConnection, links: Sequence[ReplicaStatus], login: Account) -> None:
        def why_not_connected(name: str) -> str | None:
            now = read_channel(server, name)
            why = now.receive_error or "it is connecting"
            return None if now.receives == "Yes" else f"{server.address} does not replicate as {login.name}: {why}"

        for link in links:
            change_channel(server, link, {"USER": quoted(login.name), "PASSWORD": quoted(login.password.reveal())})
            if link.receives == "Yes":
                self._wait(partial(why_not_connected, link.name))
            self.report(f"{server.address} now logs in as {login.name}")

    def _end_certificates(self, state: SiteState) -> None:
        if self._cluster.accepts_former_certificates():
            self._require_replica_certificates(state)
            ended = self._cluster.list_certified(only_outdated=True)
            self._cluster.end_former_authority()
            self.notes += [f"the certificate of {name} has ended: {_advise_issue(name)}" for name in ended]

    def _require_replica_certificates(self, state: SiteState) -> None:
        """Refuse to end certificates on which the site's own replicas may depend."""
        outdated = self._cluster.list_certified(only_outdated=True)
        for server in state.servers if outdated else ():
            if any("SSL_CERT" in link.tls for link in checks.list_relay_links(server.facts, state.cluster.names)):
                raise SetupError(
                    f"the certificates of {', '.join(outdated)} must end, but {server.address} may replicate with one",
                    hint="replace their files with new ones, and then repeat this command: "
                    + " && ".join(map(_advise_issue, outdated)),
                )

    def _list_leftovers(self, state: SiteState, /) -> Iterator[str]:
        for name in self._outdated_guards:
            yield f"the guard {name} has none of the new bundles, and can no longer log in"
        for address in sorted(state.cluster.records.keys() - self._users.keys()):
            yield f"{address} is recorded, but not approved, so its passwords stay as they are"
        for name in checks.list_ownerless_users([each.facts for each in state.servers], self.nodes.api.get_users()):
            yield (
                f"the relay's user {name} belongs to no server of the site, so its password stays. "
                f"If it is that of a server that has left: {advise_drop(name)}"
            )
        for server in (each for each in state.servers if each.address in self._users):
            own = self._users[server.address]
            for link in checks.list_relay_links(server.facts, state.cluster.names):
                if link.user not in {*own, *map(name_interim, own)}:
                    yield (
                        f"{server.address} replicates as {link.user}, which others may use, so that password stays: "
                        'see "The replicas\' password" in docs/operating/security.md'
                    )

    @contextmanager
    def _lock(self, address: str) -> Iterator[AdminServerConnection]:
        """Connect to a server once no guard or other command is at work there, and keep them away."""

        def turn() -> str | None:
            promotion = self.nodes.api.get_binlog_syncer_status()["promotion"]
            if promotion and promotion["state"] in OPEN:
                return "a promotion is under way"
            try:
                locks.enter_context(exclusive(server, seconds=1))
            except ServerBusyError as error:
                return str(error)
            return None

        with closing(self.operator.create_server_connection(address)) as server, ExitStack() as locks:
            self._wait(turn)
            yield server

    def _wait(self, turn: Callable[[], str | None]) -> None:
        """Repeat `turn` until it returns None, also through a change of leader."""
        hint = "mend that, and repeat this command"

        def attempt() -> str | None:
            nonlocal hint
            try:
                return turn()
            except NotYetError as error:
                hint = error.hint
                return str(error)

        try:
            PollingLoop(self.nodes, STEP_SECONDS_MAX, self.report, pause=0.2, quiet=10.0).run(attempt)
        except DeadlinePassedError as error:
            raise SetupError(f"old secrets are still valid, because {error}", hint=hint) from error


def _advise_issue(name: str) -> str:
    return f"kingbus ca issue {quote_shell_word(name)} --to {quote_shell_word(f'{name}.new.pem')}"


class RelayOnlyRenewal(Renewal):
    """An interim account stands in while the password changes, so the relay can log in after any interruption."""

    def _list_steps_at_servers(self) -> list[str]:
        name = self._site.relay.name
        return [] if self._site.login else [f"replace the password of {name} at the primary, and end its sessions"]

    def _check_servers(self, state: SiteState, _skipped: object) -> None:
        if self._site.login:
            return
        primary = find_primary(self._site, state)
        require_logged_accounts(self._site, primary)
        if not primary.facts.grants.has_privilege("PROCESS"):
            raise SetupError(
                f"{primary.facts.grants.account} cannot see the relay's sessions at {primary.address}",
                hint="give --as an administrator who has the privilege PROCESS",
            )

    def _renew_at_servers(self, state: SiteState) -> None:
        relay, user, primary = self._site.relay, self._read_relay_user(), find_primary(self._site, state)
        interim = passwords.generate_interim(relay)
        if self._site.login:
            return
        if user not in {relay.name, interim.name}:
            self.notes.append(f"the relay pulls as {user}, whose password is not the folder's and stays as it is")
        with closing(self.operator.create_server_connection(primary.address)) as server:
            if user == relay.name:
                logged_accounts.drop(server, interim.name)
                logged_accounts.create(server, interim, primary.facts, like=relay.name)
                self._switch_relay(interim)
            # A server that keeps a history would refuse the password that an interrupted run has set.
            if not self._is_accepted(server):
                logged_accounts.set_password(server, relay)
            self.report(f"replaced the password of {relay.name} at {primary.address}")
            self._end_old_sessions(server)
            if user in {relay.name, interim.name}:
                self._switch_relay(relay)
            logged_accounts.drop(server, interim.name)

    def _is_accepted(self, server: AdminServerConnection) -> bool:
        return logged_accounts.examine(server, self.operator, self._site) is AccountState.READY

    def _end_old_sessions(self, server: AdminServerConnection) -> None:
        """Log in as the account itself, because only its own user may end a session without SUPER."""
        relay = self._site.relay
        if not self._is_accepted(server):
            self.notes.append(f"this machine cannot log in as {relay.name}, so its earlier sessions were not ended")
            return
        login = replace(self.operator, user=relay.name, password=relay.password)
        with closing(login.create_server_connection(server.address)) as own:
            passwords.end_sessions(own, relay.name)

    def _list_leftovers(self, _state: SiteState) -> Iterator[str]:
        yield "the users of connectors and replicas keep their passwords; `kingbus user set` changes them"
