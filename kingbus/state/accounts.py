"""How users are identified in the log: by name and the addresses that they connect from."""

from typing import Final

from kingbus.pb.command_pb2 import User

ANY_HOST: Final = "%"


def account_key(name: str, host: str = ANY_HOST) -> str:
    """Return the key of an account in the log and the relay state.

    The key of an account for any host is the name alone, as in earlier versions.
    """
    return name if host in {"", ANY_HOST} else f"{name}\0{host}"


def get_user_account_key(user: User) -> str:
    """Return the `account_key` of a stored user."""
    return account_key(user.name, user.host)
