"""Decides whether a provider runs a channel's source. All advice, and the refusal of a promotion, go by this."""

from typing import TYPE_CHECKING, Final

from kingbus.base.pb.command_pb2 import SourceChoice, SourceConfig
from kingbus.mysql.protocol.providers import Hosting, identify_provider

if TYPE_CHECKING:
    from kingbus.relay.state.relay_state import RelayState

RELAY_USER: Final = "kingbus_relay"
"""The account that `kingbus setup` creates for the relay. At a site that is only a relay, it may only replicate."""


def judge_hosting(config: SourceConfig, choice: SourceChoice, *, address: str, version: str, file_name: str) -> Hosting:
    """Judge the server at `address`. `file_name` is the source's name for the relay's newest file."""
    # Each of these needs rights that a provider withholds. The relay's own semi-sync setting is only a wish.
    has_semi_sync = config.semi_sync and choice.semi_sync.get("enabled") == "ON"
    if has_semi_sync or choice.is_guarded or (choice.address and choice.promotion.candidate == choice.address):
        return Hosting.OWN
    if identify_provider(address=address, version=version, file_name=file_name):
        return Hosting.PROVIDER
    if choice.HasField("promotion"):
        return Hosting.OWN  # What the set-up has found is out of date.
    if config.hosting:
        return Hosting.PROVIDER if config.hosting == Hosting.PROVIDER else Hosting.OWN
    return Hosting.PRESUMED if config.user.startswith(RELAY_USER) and not config.semi_sync else Hosting.OWN


def judge_source_hosting(state: RelayState) -> Hosting:
    """Judge a channel's source by what is stored, which outlasts an outage of that server."""
    choice, source = state.choice or SourceChoice(), state.source
    return judge_hosting(
        state.source_config or SourceConfig(),
        choice,
        address=choice.address or (source.source_address if source else ""),
        version=source.source_version if source else "",
        file_name=state.files[-1].name if state.files else "",
    )
