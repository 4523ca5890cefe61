"""The bodies and replies of the operations on the cluster's members."""

import ipaddress
from functools import partial
from typing import Annotated

from pydantic import BeforeValidator, Field, StrictBool, model_validator

from kingbus.admin.api.schema import Body, Data
from kingbus.base.inputs.addresses import Address, MemberUrl, validate_host_name
from kingbus.base.inputs.values import quote_unless_password


def _validate_url(value: object, *, wildcard: bool = False, secure: bool = False, stored: bool = False) -> str:
    if not isinstance(value, str):
        raise ValueError("must be http://HOST:PORT")  # noqa: TRY004
    try:
        url = MemberUrl.parse(value, wildcard=wildcard, secure=secure)
        if not stored:
            validate_host_name(url.address.host)
    except ValueError as error:
        raise ValueError(f"{quote_unless_password(value)}: {error}") from None
    return str(url)


HttpUrl = Annotated[str, BeforeValidator(_validate_url)]
AdminUrl = Annotated[str, BeforeValidator(partial(_validate_url, secure=True))]
StoredUrl = Annotated[str, BeforeValidator(partial(_validate_url, stored=True))]
JoinUrl = Annotated[str, BeforeValidator(partial(_validate_url, wildcard=True))]


class AddMember(Body):
    """A request to add a node to the Raft cluster. Start the new node with `initial-cluster-state: existing`
    afterwards.

    The node becomes a voter if that is safe; with `promote` it is a learner until it has caught up. With `dial_back`
    the leader first connects to `peer_url`, where the joining node must answer with that token. The host of `peer_url`
    may then be a wildcard, which stands for the address that the request comes from. `key_id` identifies the node's
    encryption key; the request is refused if the cluster uses another key.
    """

    name: Annotated[str, Field(min_length=1, max_length=64)]
    peer_url: JoinUrl
    admin_url: AdminUrl | None = None
    learner: StrictBool = False
    promote: StrictBool = False
    dial_back: Annotated[str, Field(pattern=r"^[0-9a-f]{0,64}$")] = ""
    key_id: Annotated[str, Field(pattern=r"^[0-9a-f]{0,64}$")] = ""

    @model_validator(mode="after")
    def _reachable(self) -> AddMember:
        if MemberUrl.parse(self.peer_url, wildcard=True).address.is_wildcard and not self.dial_back:
            raise ValueError("peer_url must be an address that others can reach, not a wildcard")
        return self

    def seen_from(self, client_host: str | None) -> AddMember:
        """Return this request with a wildcard host in `peer_url`, such as 0.0.0.0, replaced by the client's IP address.
        Raises ValueError if that address is unknown.
        """
        address = MemberUrl.parse(self.peer_url, wildcard=True).address
        if not address.is_wildcard:
            return self
        try:
            host = ipaddress.ip_address((client_host or "").partition("%")[0])
        except ValueError:
            raise ValueError(
                "peer_url has a wildcard host, and the client's connection has no address to use instead"
            ) from None
        mapped = getattr(host, "ipv4_mapped", None)
        url = MemberUrl(address=Address(host=str(mapped or host), port=address.port))
        return self.model_copy(update={"peer_url": str(url)})


class UpdateMember(Body):
    """A request to change a member's peer URL."""

    name: Annotated[str, Field(min_length=1, max_length=64)]
    new_peer_url: HttpUrl


class ReplaceMember(Body):
    """A request to replace the cluster member `name`.

    With `new_name`, a voting member is removed and its replacement is added in one step. The replacement is a new
    member if `peer_url` is given, and otherwise the existing Raft learner of that name.

    Without `new_name`, a member that is down is replaced by an empty node of the same name. `peer_url` is then needed
    only if the address changes or the member was already removed. For a removed member, `id` says whose settings for
    replica connections the replacement inherits, and `learner` adds the replacement without a vote.
    """

    name: Annotated[str, Field(min_length=1, max_length=64)]
    new_name: Annotated[str, Field(min_length=1, max_length=64)] | None = None
    peer_url: HttpUrl | None = None
    admin_url: AdminUrl | None = None
    id: Annotated[str, Field(pattern="^[0-9a-f]{1,16}$")] | None = None
    learner: bool = False

    @model_validator(mode="after")
    def _together(self) -> ReplaceMember:
        if self.admin_url is not None and self.peer_url is None:
            raise ValueError("admin_url can only be given together with peer_url")
        if self.new_name is not None and (self.id is not None or self.learner):
            raise ValueError("id and learner cannot be combined with new_name")
        return self


class NameMember(Body):
    """A request that identifies a member by its name or by its hexadecimal id."""

    name: Annotated[str, Field(min_length=1, max_length=64)]


class RemoveMember(NameMember):
    """A request to remove a node from the cluster. `id` identifies the exact member, because its name may since have
    been given to a replacement node.
    """

    peer_url: StoredUrl | None = None
    id: Annotated[str, Field(pattern=r"^[0-9a-f]{1,16}$")] | None = None


class TransferLeader(Body):
    name: Annotated[str, Field(max_length=64)] = ""


class MemberData(Data):
    id: str = Field(serialization_alias="Id")
    name: str
    peer_urls: list[str] = Field(serialization_alias="peerURLs")
    admin_urls: list[str] = Field(serialization_alias="adminURLs")
    is_learner: bool = Field(serialization_alias="isLearner")
    version: str | None = None


class ClusterMemberData(MemberData):
    is_leader: bool = Field(serialization_alias="isLeader")
    is_up: bool = Field(serialization_alias="isUp")
    """Whether this cluster node is running, as seen by the node that answers the request."""


class LeaderData(Data):
    id: str = Field(serialization_alias="Id")
    name: str
