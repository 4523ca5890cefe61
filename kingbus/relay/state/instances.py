"""Keeps the cluster's list of database servers (instances), and the role that each server is meant to have.

The list is stored in `SourceChoice`, the record of which server is the source, so the source and the roles change in
one Raft log entry. The facts that a server's rows may be wrong, or that the server is a former source, are stored by
server UUID instead, because they must outlive the server's address and its removal from the list.

A second list has the database addresses at which the guards (`kingbus source guard`) may log in. An administrator must
approve each address, because any server that answers there can ask for a guard's password, and a user with the role
`operate` can record any address. No explicit list is stored as long as only administrators, or nodes of version 0.4.0,
have recorded addresses: until then every recorded address counts as approved. The list is stored before the first
request with which anybody else could record or remove an address.
"""

from collections.abc import Collection, Mapping
from dataclasses import dataclass, field, fields, replace
from functools import lru_cache
from typing import Any, Final, Self

from kingbus.base.errors import KingbusError
from kingbus.base.pb.command_pb2 import InstanceEntry, RetiredServer, SourceChoice, SourceConfig
from kingbus.base.texts import quote_shell_word
from kingbus.relay.state import leftovers, suspects
from kingbus.relay.state.choice import remove_matching_entries
from kingbus.relay.state.guard_failures import Task, drop_failures, end_failure
from kingbus.relay.state.promotion import get_unfinished_promotion

ROLE_SOURCE: Final = "source"
ROLE_REPLICA: Final = "replica"
ROLE_FORMER_SOURCE: Final = "former-source"
ROLE_SEEDING: Final = "seeding"

DATABASE_INSTANCES_MAX: Final = 64
PROMOTION_PRIORITY_DEFAULT: Final = 50
_INSTANCE_ENTRY_FIELD_NAMES: Final = tuple(InstanceEntry.DESCRIPTOR.fields_by_name)

APPROVED_DATABASE_ADDRESSES_MAX: Final = 256
"""The maximum number of addresses at which an administrator has allowed guards to log in. Beyond it, the oldest
addresses that belong to no recorded database server are dropped.
"""


class InvalidInstanceChangeError(KingbusError):
    """Raised when a requested change to the cluster's list of database servers is not allowed, such as changing the
    role of the current source.
    """


@dataclass(frozen=True, slots=True, kw_only=True)
class DatabaseInstance:
    """A MySQL or MariaDB server that the cluster manages, with its address, intended role and failover settings.
    `InstanceEntry` and `RetiredServer` in `pb/command.proto` explain the fields.
    """

    address: str
    identity: str = ""
    role: str = ROLE_REPLICA
    may_promote: bool = False
    tls: Mapping[str, str] = field(default_factory=dict)
    started: int = 0
    is_wiped: bool = False
    held: str = ""
    awaits_opening: bool = False
    priority: int = PROMOTION_PRIORITY_DEFAULT
    awaits_rejoin: bool = False
    lost_at: int = 0
    suspect: str = ""
    """The reason why this database server's rows may differ from the source's even if its GTID set is complete, or ""
    if there is no such reason.
    """
    is_unexamined: bool = False
    """Whether this database server restarted while its flush settings (such as innodb_flush_log_at_trx_commit) were not
    crash-safe, and nobody has yet checked whether the restart was a crash that lost rows.
    """

    @property
    def data_risk_reason(self) -> str:
        """The reason why this database server's rows may differ from the source's, for display to an operator. A
        restart that may have been a crash also counts. Empty if there is no known risk.
        """
        return self.suspect or (suspects.POSSIBLE_CRASH_WARNING if self.is_unexamined else "")

    @classmethod
    def from_api_row(cls, row: Mapping[str, Any]) -> Self:
        """Build the description of a database server from one JSON object in the admin API's response to
        `GET /instances`.
        """
        known = {each.name: row[each.name] for each in fields(cls) if each.name in row}
        known["suspect"] = row.get("suspect") or ""
        return cls(**known)


def list_instances(choice: SourceChoice, config: SourceConfig | None) -> list[DatabaseInstance]:
    """List all database servers that the cluster has on record, in the order of preference.

    Data that an early kingbus version stored has no such list. So the current source, the configured source addresses
    and the sources lost in a failover are added to the result, and each of them is stored when it is first edited.
    """
    return list(_derive_instances(choice.SerializeToString(), tuple(config.addresses) if config else ()))


@lru_cache(maxsize=64)
def _derive_instances(stored: bytes, configured: tuple[str, ...]) -> list[DatabaseInstance]:
    """Build the list from an encoded `SourceChoice`, which rarely changes but is read many times a second."""
    choice = SourceChoice.FromString(stored)
    found = {each.address: _instance_from_entry(each) for each in choice.instances}
    former = {old.address: old for old in reversed(choice.retired)}
    lost = [old.address for old in choice.retired if old.awaits_rejoin]
    for address in (choice.address, *configured, *lost):
        if address and address not in found:
            found[address] = DatabaseInstance(
                address=address,
                identity=former[address].server_uuid if address in lost else "",
                role=ROLE_FORMER_SOURCE if address in lost else ROLE_REPLICA,
                may_promote=address == choice.address or address in former,
            )
    return [
        _add_server_history_to_instance(_update_role_for_current_source(each, choice), choice)
        for each in found.values()
    ]


def _instance_from_entry(stored: InstanceEntry) -> DatabaseInstance:
    entry = DatabaseInstance.from_api_row({name: getattr(stored, name) for name in _INSTANCE_ENTRY_FIELD_NAMES})
    return entry if stored.HasField("priority") else replace(entry, priority=PROMOTION_PRIORITY_DEFAULT)


def _update_role_for_current_source(entry: DatabaseInstance, choice: SourceChoice) -> DatabaseInstance:
    """Return a database server's entry with the role `source` if the server is the current replication source. A server
    that had that role and is no longer the source becomes a former source or a replica.
    """
    if entry.address == choice.address:
        known = _copy_instance_with_server_uuid(entry, choice.server_uuid or entry.identity)
        return replace(known, role=ROLE_SOURCE, held="")
    if entry.identity and entry.identity == choice.server_uuid and entry.role != ROLE_SEEDING:
        # This entry has the source's server UUID, so it is the source under another address.
        return replace(entry, role=ROLE_SOURCE)
    if entry.role == ROLE_SOURCE:
        is_replaced = any(old.server_uuid == entry.identity for old in choice.retired)
        return replace(entry, role=ROLE_FORMER_SOURCE if is_replaced else ROLE_REPLICA, awaits_opening=False)
    return entry


def _add_server_history_to_instance(entry: DatabaseInstance, choice: SourceChoice) -> DatabaseInstance:
    old = next((old for old in choice.retired if old.server_uuid == entry.identity), None)
    old = old or RetiredServer()
    record = suspects.find_server_record(choice, entry.identity, entry.address)
    return replace(
        entry,
        tls=dict(entry.tls),
        awaits_rejoin=old.awaits_rejoin,
        lost_at=old.lost_at,
        suspect=suspects.get_reason_rows_may_differ(choice, record.identity),
        is_unexamined=bool(record.unexamined),
    )


def _copy_instance_with_server_uuid(entry: DatabaseInstance, identity: str) -> DatabaseInstance:
    """Return a copy of a database server's entry with `identity` as its server UUID. If the entry had another UUID, a
    different server now has this address, so the start time and status flags are reset.
    """
    if entry.identity not in {"", identity}:
        entry = replace(entry, started=0, is_wiped=False, held="")
    return replace(entry, identity=identity)


def list_former_sources_to_rejoin(choice: SourceChoice) -> list[str]:
    """List the addresses of the former sources that became unreachable in a failover, and that `kingbus source guard`
    may rewind and attach as replicas when they return.
    """
    left_alone = {each.address for each in choice.instances if each.held or each.is_wiped}
    lost = [old.address for old in choice.retired if old.awaits_rejoin]
    return [address for address in lost if address not in left_alone]


def stays_closed(choice: SourceChoice | None) -> bool:
    """Return whether automatic failover (`kingbus source guard`) must leave a restarted source read-only, because the
    source may have lost rows.

    The guard replaces such a source with a replica instead of making it writable. This applies until a guard has seen
    the source in use after the restart.
    """
    if choice is None or not choice.is_guarded or choice.is_replica:
        return False
    record = suspects.find_server_record(choice, choice.server_uuid)
    entry = next((e for e in choice.instances if e.address == choice.address), InstanceEntry())
    return bool(record.suspect) and (entry.started != record.started or entry.awaits_opening)


def is_maintenance_in_effect(choice: SourceChoice, now: float) -> bool:
    """Return whether a maintenance period is in effect at the Unix time `now`. During maintenance, automatic failover
    (`kingbus source guard`) must not change any database server.
    """
    return now < choice.maintenance_until


# The following functions edit the list of database servers in place. The caller passes a copy of the `SourceChoice`
# record, and then proposes that copy through Raft.


def record_roles_after_source_change(before: SourceChoice, choice: SourceChoice) -> None:
    """After a change of replication source, update the roles of the old and the new source in the list of database
    servers. `before` is the cluster's previous source record, and `choice` is the new record, which is edited in place.
    """
    if any(old.server_uuid == before.server_uuid for old in choice.retired):
        for each in (before, choice):
            for entry in list_instances(each, None):
                if entry.role == ROLE_SOURCE:
                    _store_instance(choice, _update_role_for_current_source(entry, choice))


def edit(choice: SourceChoice, entry: DatabaseInstance, changes: Mapping[str, Any]) -> None:
    """Apply `changes` to the database server `entry`, and store the result in the server list of `choice`. Raises
    InvalidInstanceChangeError if the change is not allowed.

    A change of role from `seeding` to `replica` means that the server has received a fresh copy of the data, so any
    warning that its rows may differ from the source's is cleared.
    """
    role, identity = changes.get("role"), changes.get("identity", entry.identity)
    if role and (entry.address == choice.address or (identity and identity == choice.server_uuid)):
        raise InvalidInstanceChangeError(
            f"the role of {entry.address} cannot be changed: that server is the source, or has the source's server UUID"
        )
    if not role and entry.identity not in {"", identity}:
        raise InvalidInstanceChangeError(f"{entry.address} is recorded as {entry.identity}, not {identity}")
    is_new = all(each.address != entry.address for each in choice.instances)
    if is_new and len(choice.instances) >= DATABASE_INSTANCES_MAX:
        raise InvalidInstanceChangeError(
            f"the limit of {DATABASE_INSTANCES_MAX} recorded database servers is reached", hint="kingbus instance list"
        )
    if role:
        _cancel_former_source_rejoin(choice, entry.identity)
        drop_failures(choice, lambda each: each.address == entry.address and each.role == entry.role != role)
        if ROLE_SEEDING in {role, entry.role} or entry.is_wiped:
            entry = replace(entry, started=0)
        entry = replace(entry, is_wiped=False, held="")
    if role == ROLE_SEEDING or changes.get("is_wiped"):
        leftovers.note_erased(choice, entry.address)
    if (entry.role, role) == (ROLE_SEEDING, ROLE_REPLICA):
        suspects.reset_reseeded_server_record(choice, identity)
    _store_instance(choice, replace(_copy_instance_with_server_uuid(entry, identity), **changes))


def mark_wiped_servers_suspect(choice: SourceChoice) -> None:
    """For each database server whose data was wiped, record under the server's UUID that its rows may differ from the
    source's. That warning must outlast the `is_wiped` flag, which is cleared when the server is attached as a replica
    again.
    """
    for entry in choice.instances:
        is_marked = suspects.find_server_record(choice, entry.identity).suspect
        if entry.is_wiped and entry.identity and not is_marked:
            suspects.mark_server_suspect(choice, entry.identity, suspects.WIPED_SERVER_REASON, entry.address)


def remove_database_instance(choice: SourceChoice, address: str) -> None:
    """Remove the database server at `address` from the cluster's list of managed servers.

    The cluster still remembers, by server UUID, whether the server was once the source and whether its rows may differ
    from the source's.
    """
    remove_matching_entries(choice.instances, "address", address)
    drop_failures(choice, lambda each: each.address == address and each.task != Task.HOOK)
    for old in choice.retired:
        if old.address == address:
            old.awaits_rejoin = False


def record_former_source_rejoined(choice: SourceChoice, identity: str) -> None:
    """Record that a former source has been attached as a replica. Only existing entries of the server list change."""
    _cancel_former_source_rejoin(choice, identity)
    leftovers.note_rejoined(choice, identity)
    for each in choice.instances:
        if each.identity == identity != choice.server_uuid and each.role != ROLE_SEEDING:
            each.role, each.held, each.is_wiped = ROLE_REPLICA, "", False
            for task in (Task.REJOIN, Task.FENCE):
                end_failure(choice, task, each.address)


def record_source_writable(choice: SourceChoice) -> None:
    """Record that the source has been made writable, so that automatic failover treats a later `read_only` as an
    operator's decision.

    Nothing is recorded during a promotion, because the promotion may still make the source read-only.
    """
    if get_unfinished_promotion(choice) is None:
        for each in choice.instances:
            each.awaits_opening = False


def _cancel_former_source_rejoin(choice: SourceChoice, identity: str) -> None:
    """Stop automatic failover (`kingbus source guard`) from rewinding the former source with the server UUID `identity`
    and attaching that server as a replica.
    """
    for old in choice.retired:
        if old.server_uuid == identity:
            old.awaits_rejoin = False


def _store_instance(choice: SourceChoice, entry: DatabaseInstance) -> None:
    stored = next((each for each in choice.instances if each.address == entry.address), None)
    wanted = InstanceEntry(**{name: getattr(entry, name) for name in _INSTANCE_ENTRY_FIELD_NAMES})
    if entry.priority == PROMOTION_PRIORITY_DEFAULT:
        # The default is stored as no priority, as in entries from before that field.
        wanted.ClearField("priority")
    (stored or choice.instances.add()).CopyFrom(wanted)


def format_approve_address_command(address: str) -> str:
    return f"kingbus instance set {quote_shell_word(address)} --approve"


def list_approved_database_addresses(choice: SourceChoice, config: SourceConfig | None) -> list[str]:
    """List the database addresses at which guards may log in, the oldest approval first."""
    if choice.HasField("approved"):
        return list(choice.approved.addresses)
    return _list_recorded_database_addresses(choice, config)


def update_approved_addresses(
    choice: SourceChoice,
    config: SourceConfig | None,
    *,
    add: Collection[str] = (),
    drop: Collection[str] = (),
    stores_list: bool = False,
) -> None:
    """Edit the list of database addresses at which the guards (`kingbus source guard`) may log in.

    The list is changed in place in `choice`, so pass a copy. By default every known server's address is implicitly
    approved; an explicit list is written only if the addresses change, or if `stores_list` is set.
    """
    before = list_approved_database_addresses(choice, config)
    after = [each for each in dict.fromkeys([*before, *add]) if each not in drop]
    if after == before and not stores_list:
        return
    in_use = {*_list_recorded_database_addresses(choice, config), *add}
    surplus = [each for each in after if each not in in_use][: max(0, len(after) - APPROVED_DATABASE_ADDRESSES_MAX)]
    choice.approved.SetInParent()
    choice.approved.addresses[:] = [each for each in after if each not in surplus]


def _list_recorded_database_addresses(choice: SourceChoice, config: SourceConfig | None) -> list[str]:
    found = [each.address for each in list_instances(choice, config)]
    found += [each.address for each in choice.retired]
    if (promotion := get_unfinished_promotion(choice)) is not None:
        for each in (promotion, promotion.unfinished):
            found += [each.candidate, each.replaces, *(server.address for server in each.fenced)]
    return list(dict.fromkeys(filter(None, found)))
