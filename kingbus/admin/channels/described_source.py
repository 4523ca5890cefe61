"""Applies changed keys of a source's description at the leader, with the checks of the commands that would do it."""

from collections.abc import Collection, Mapping
from contextlib import suppress

from kingbus.admin.api.codes import SEARCHING
from kingbus.admin.api.errors import SourceRefusedError, UnavailableError
from kingbus.admin.channels import models, source_keys
from kingbus.admin.channels.held_semi_sync import hold_semi_sync
from kingbus.admin.channels.source import SourceOperations, validate_start_from
from kingbus.admin.channels.source_keys import ADDRESS, ADDRESS_KEYS, LOGIN_KEYS
from kingbus.admin.channels.source_switch import copy_with_addresses
from kingbus.base.pb.command_pb2 import SourceConfig
from kingbus.base.texts import add_channel_option_to_commands
from kingbus.mysql.servers.errors import ServerRefusedError, SourceLoginError
from kingbus.mysql.servers.server_info import is_current_source
from kingbus.relay.log.channel_log import ChannelBinlogReader
from kingbus.relay.source.choice.candidates import SourceCheckError
from kingbus.relay.source.receiver import BinlogReceiver


class SwitchRefusedError(SourceRefusedError):
    """The new source is not ready, or the old one is not done. Trying again costs no refused login."""


class ReturnRefusedError(SwitchRefusedError):
    """The files name a former source, which is most often because they were rolled back."""


class DescribedSource:
    """Compares and changes the source of one channel by the keys of `source_keys`."""

    def __init__(self, *, relay: ChannelBinlogReader, receiver: BinlogReceiver, source: SourceOperations) -> None:
        self._relay = relay
        self._receiver = receiver
        self._source = source

    def list_held_values(self) -> dict[str, str]:
        """Return the stored values by key."""
        held = source_keys.list_values(self._relay.state.source_config or SourceConfig())
        return held | {"flavor": self._relay.state.flavor or held["flavor"]}

    @property
    def address(self) -> str:
        """The address of the chosen source, or "" if there is none."""
        stored = self._relay.state.source_config
        return self._receiver.records.choice(stored).address if stored is not None and stored.addresses else ""

    def describe_difference(self, wanted: Mapping[str, str], password_file: str, *, expects_failovers: bool) -> str:
        """Name the keys whose wanted value is not in use, and the commands that would store it. "" if there are none.

        With `expects_failovers`, the address of a former source is no difference.
        """
        if self._source.has_never_stored_source or not (keys := self._find_differing_keys(wanted, expects_failovers)):
            return ""
        switches = ADDRESS in keys and self._needs_failover(wanted[ADDRESS])
        commands = source_keys.format_commands(wanted, keys, switches=switches, password_file=password_file)
        return (
            f"the configuration file differs from the log (the cluster's replicated settings) in {', '.join(keys)}, "
            "and the log has precedence. Correct the file, or store its values: "
            + add_channel_option_to_commands(commands, self._source.stored.channel_name())
        )

    def _find_differing_keys(self, wanted: Mapping[str, str], expects_failovers: bool) -> list[str]:
        state = self._relay.state
        keys = source_keys.find_differing_keys(wanted, self.list_held_values(), has_files=not state.is_empty)
        ignored = {"semi-sync"} if self._source.is_trial_restore else set()
        if expects_failovers and state.source_config is not None and self.address:
            retired = (each.address for each in self._receiver.records.choice(state.source_config).retired)
            if {*state.source_config.addresses, *retired} >= {*source_keys.build_config(wanted).addresses}:
                ignored |= ADDRESS_KEYS
        return [key for key in keys if key not in ignored]

    def _needs_failover(self, address: str) -> bool:
        """Tell whether making this address the source takes a failover. A stopped relay checks it at its start."""
        stored = self._relay.state.source_config
        is_pulling = stored is not None and stored.started and not self._relay.state.is_empty
        return is_pulling and self.address not in {"", address}

    def list_first_changes(self, wanted: Mapping[str, str]) -> list[str]:
        """List the keys to take from a description whose earlier form is unknown.

        A difference may come from a command or a failover, so only a relay that tries in vain to begin takes any.
        """
        state = self._relay.state
        if not state.is_empty or state.source_config is None or not state.source_config.started:
            return []
        keys = self._find_differing_keys(wanted, expects_failovers=True)
        return [*keys, "mode"] if state.source is None else keys

    async def apply(self, wanted: Mapping[str, str], changed: Collection[str], password: str) -> None:
        """Store the `changed` keys of `wanted`, or raise a KingbusError and leave all as it was. It may be repeated.

        `password` belongs to the description. It is used only where the stored one is not valid.
        """
        if self._source.has_never_stored_source:
            config = source_keys.build_config(wanted)
            config.started = True
            await self._source.store_initial_source(config, password)
        elif changed:
            async with self._source.stored.lock:
                addresses = await self._change(wanted, changed, password)
            if addresses:
                for part in self._source.parts:
                    await part.note_configured_addresses(addresses)

    async def _change(self, wanted: Mapping[str, str], changed: Collection[str], given: str) -> list[str]:
        """Return the addresses that are new."""
        state, held = self._relay.state, self.list_held_values()
        stored = state.source_config or SourceConfig()
        changed = changed if stored.addresses else wanted.keys()
        merged = source_keys.merge_values(wanted, held, changed, source=self.address, has_files=not state.is_empty)
        if merged == held and (ADDRESS not in changed or self.address == merged[ADDRESS]):
            return []
        config = self._build_config(merged, stored)
        has_new_login = not stored.addresses or any(merged[key] != held[key] for key in LOGIN_KEYS)
        password = given if has_new_login else self._source.stored.password()
        if state.is_empty or not stored.started:
            # As `source set`. A relay that does not pull has nothing to lose, and its status shows what is wrong.
            if not set(stored.addresses) & set(config.addresses):
                config.hosting = ""
        elif ADDRESS in changed and self._needs_failover(merged[ADDRESS]):
            password = await self._fail_over(config, stored, [password, given])
        elif {key for key in held if merged[key] != held[key]} - {*ADDRESS_KEYS, "semi-sync"}:
            await self._log_in(config, self.address, [password])
            await self._source.test_source_login_and_settings(config, password)
        await self._source.propose_source_config(config, password)
        return [each for each in config.addresses if each not in stored.addresses]

    def _build_config(self, values: Mapping[str, str], stored: SourceConfig) -> SourceConfig:
        """Return the settings to store, after the checks that need no server."""
        config = source_keys.build_config(values)
        config.started, config.hosting = stored.started or not stored.addresses, stored.hosting
        config.start_from = validate_start_from(config.start_from, config.mode)
        if stored.semi_sync and not config.semi_sync:
            self._source.refuse_to_block_commits()
        config = self._source.check_config(config)
        is_held = not stored.semi_sync and (stored.semi_sync_awaits_founders or self._source.list_unheard_founders())
        return hold_semi_sync(config) if is_held else config

    async def _log_in(self, config: SourceConfig, address: str, passwords: Collection[str]) -> str:
        """Return the first of the passwords with which the server can be a source."""
        left = list(dict.fromkeys(passwords))
        while True:
            try:
                await self._receiver.candidates.query_server_info(config, password := left.pop(0), address)
            except SourceCheckError as error:
                if not (left and isinstance(error.__cause__, SourceLoginError)):
                    raise SourceRefusedError(str(error), hint=error.hint) from error.__cause__
            else:
                return password

    async def _fail_over(self, config: SourceConfig, stored: SourceConfig, passwords: Collection[str]) -> str:
        """Switch to the first address of `config`, and return the password that is valid there."""
        address, before = config.addresses[0], copy_with_addresses(config, list(stored.addresses))
        try:
            password = await self._log_in(before, address, passwords)
            if await self._is_source_at(address, before, password):
                await self._source.test_source_login_and_settings(config, password)
                return password
            self._refuse_to_leave_waiting_commits()
            await self._source.stored.encrypt_password_into_config(before, password)
            before = self._source.apply_trial_restore_limits(before)
            await self._source.switch_source(before, password, models.Failover(to=address))
        except SourceRefusedError as error:
            if isinstance(error.__cause__, ServerRefusedError):
                raise
            if error.code == SEARCHING:
                raise UnavailableError(str(error), hint=error.hint) from error
            if all(each.address != address for each in self._receiver.records.choice(stored).retired):
                raise SwitchRefusedError(str(error), hint=error.hint) from error
            # The failover's own advice would stop the primary, or give up its transactions.
            raise ReturnRefusedError(
                f"{address} is a former source. Unless the applications are to return to it, change no server, and "
                f"name {self.address} in the files. A switch back is refused: {error}",
                hint=error.hint,
            ) from error
        return password

    def _refuse_to_leave_waiting_commits(self) -> None:
        """Files often name the next server early, while it is a replica. Going there would hang the applications."""
        link = self._receiver.get_session_state()
        if link.is_running and not link.read_only and self._receiver.status().semi_sync_active:
            raise SourceRefusedError(
                f"{self.address} is writable, and its commits would block without the relay's acknowledgements",
                hint="the relay switches by itself once that server is read-only or away",
            )

    async def _is_source_at(self, address: str, config: SourceConfig, password: str) -> bool:
        """Tell whether the address is only another name of the source, so that there is no old source to wait for."""
        query, stored = self._receiver.candidates.query_server_info, self._source.stored
        with suppress(SourceCheckError):
            if is_current_source(new := await query(config, password, address), self._relay.state.source):
                return new.server_instance_key == (await query(stored.config(), stored.password())).server_instance_key
        return False
