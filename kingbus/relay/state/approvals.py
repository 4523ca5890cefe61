"""Keeps the list of database addresses at which the guards (`kingbus source guard`) may log in.

An administrator must approve each address, because any server that answers there can ask for a guard's password, and a
user with the role `operate` can record any address.

No explicit list is stored as long as only administrators, or nodes of version 0.4.0, have recorded addresses: until
then every recorded address counts as approved. The list is stored before the first request with which anybody else
could record or remove an address.
"""

from collections.abc import Collection
from typing import Final

from kingbus.base.pb.command_pb2 import SourceChoice, SourceConfig
from kingbus.base.texts import quote_shell_word
from kingbus.relay.state.instances import list_instances
from kingbus.relay.state.promotion import get_unfinished_promotion

APPROVED_DATABASE_ADDRESSES_MAX: Final = 256
"""The maximum number of addresses at which an administrator has allowed guards to log in. Beyond it, the oldest
addresses that belong to no recorded database server are dropped.
"""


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
