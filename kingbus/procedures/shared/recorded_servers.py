"""Reads the cluster's record of its database servers, also during an upgrade."""

from http import HTTPStatus

from kingbus.admin.api.client import AdminApiError
from kingbus.admin.api.codes import NO_SUCH_OPERATION
from kingbus.api_types import InstanceData
from kingbus.procedures.member import ClusterConnection


def fetch_recorded_rows(member: ClusterConnection, channel: str) -> list[InstanceData]:
    """Fetch a channel's source and replicas. There are none if the node or the leader is too old to record them."""
    try:
        return member.api.get_instances(channel=channel, compare=False)
    except AdminApiError as error:
        if error.status != HTTPStatus.NOT_FOUND and error.code != NO_SUCH_OPERATION:
            raise
        return []
