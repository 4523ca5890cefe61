"""Builds the keys that identify the relay's user accounts in the Raft log. As in MySQL, an account is a user name and a
host pattern.
"""

from typing import Final

from kingbus.base.pb.command_pb2 import User

ANY_HOST: Final = "%"


def account_key(name: str, host: str = ANY_HOST) -> str:
    """Return the key under which the account `name`@`host` is stored in the Raft log and the replicated state.

    For the host `%` the key is the name alone, which keeps it compatible with kingbus versions whose accounts had no
    host.
    """
    return name if host in {"", ANY_HOST} else f"{name}\0{host}"


def get_user_account_key(user: User) -> str:
    """Return the key, made of user name and host pattern, under which this account is stored in the
    replicated state.
    """
    return account_key(user.name, user.host)
