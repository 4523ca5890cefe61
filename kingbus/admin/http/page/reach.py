"""Computes for the status page how far back in time the binlog files of a channel and of its archive go."""

from typing import TypedDict

from kingbus.admin.channels.channel import Channel
from kingbus.base.pb.record_pb2 import FileRow


class Reach(TypedDict):
    """How much binlog history is stored, for the status page: the oldest binlog file's name, the Unix time of its first
    event, and the number of files.
    """

    oldest: str
    since: int | None
    files: int


def local_binlog_file_range(channel: Channel) -> Reach | None:
    """Return the oldest binlog file and the number of files that this node stores for a channel, or None if it stores
    none.
    """
    files = channel.relay.state.files
    return _build_file_range(files[0], len(files)) if files else None


def archive_file_range(channel: Channel) -> Reach | None:
    """Return the oldest archived binlog file and the number of archived files, for the status page.
    Return None if there is no archive or it is empty.
    """
    files = channel.archive.list_file_rows() if channel.archive is not None else []
    return _build_file_range(files[0], len(files)) if files else None


def _build_file_range(oldest: FileRow, files: int) -> Reach:
    return Reach(oldest=oldest.served_name, since=oldest.first_time or None, files=files)
