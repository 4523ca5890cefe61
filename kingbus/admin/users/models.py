"""The bodies and replies of the operations on users."""

import re
from typing import Annotated, Literal, Self

from pydantic import AfterValidator, Field, StrictBool, StrictInt, model_validator

from kingbus.admin.api.schema import PASSWORD_CHARACTERS_MAX, Body, Data, OfChannel, PasswordAtSource, Tables
from kingbus.base.inputs.logins import (
    AWS_IAM_LOGIN,
    PASSWORD_IN_NAME_MESSAGE,
    PASSWORD_LOGIN,
    USER_CHARACTERS_MAX,
    USER_NAME_PATTERN,
    name_contains_password,
)
from kingbus.base.texts import make_regex_validator
from kingbus.relay.accounts.hosts import ACCOUNT_HOST_CHARS_MAX, parse_account_host, split_user_and_host
from kingbus.relay.state.accounts import ANY_HOST, account_key

RoleName = Literal["read", "replication", "operate", "admin"]
_ACCOUNT_CHARACTERS_MAX = 2 * USER_CHARACTERS_MAX + ACCOUNT_HOST_CHARS_MAX + len("''@''")
AccountHost = Annotated[
    str,
    Field(min_length=1, max_length=ACCOUNT_HOST_CHARS_MAX),
    AfterValidator(lambda text: parse_account_host(text).text),
]
UserName = Annotated[
    str,
    AfterValidator(
        make_regex_validator(USER_NAME_PATTERN, f"1 to {USER_CHARACTERS_MAX} letters (a to z), digits and _ . @ -")
    ),
]
Password = Annotated[str, Field(min_length=1, max_length=PASSWORD_CHARACTERS_MAX)]


class CaptureOptions(Body):
    """A user's options for change data capture. `tables` limits the user's binlog stream to these tables. `queries_as`
    is the account on the source server under which kingbus runs the user's SQL queries.
    """

    tables: Tables | None = None
    accept_missing_tables: StrictBool = False
    """Take patterns that match no table yet."""
    accept_cascades: StrictBool = False
    """Let replicas read although a foreign key may cascade from outside `tables`. It lasts until that list changes."""
    queries_as: Annotated[str, Field(pattern=r"^[^\x00]+$", max_length=128)] | None = None
    queries_password: PasswordAtSource | None = None
    queries_login: Literal["password", "aws-iam"] | None = None
    """With `aws-iam`, that account logs in with a fresh RDS token each time, and has no password."""

    @model_validator(mode="after")
    def _has_queries_password(self) -> Self:
        if name_contains_password(self.queries_as or "", None):
            raise ValueError(f"queries_as {PASSWORD_IN_NAME_MESSAGE}")
        if self.queries_login == AWS_IAM_LOGIN:
            if self.queries_password is not None:
                raise ValueError("queries_login aws-iam takes no queries_password")
        elif self.queries_as is not None and self.queries_password is None:
            raise ValueError("queries_as needs queries_password")
        elif self.queries_login == PASSWORD_LOGIN and self.queries_password is None:
            raise ValueError("queries_login password needs queries_password")
        return self


class CreateUser(CaptureOptions, OfChannel):
    """A request to create a user for the API, the command line and SQL.

    If a channel is given, the user can access only that channel.
    """

    name: UserName
    host: AccountHost | None = None
    role: RoleName
    password: Password | None = None

    @model_validator(mode="before")
    @classmethod
    def _takes_host_from_name(cls, body: object) -> object:
        """Split `name@host` into two fields, unless the whole text is a valid name like `ana@example.com`."""
        if not isinstance(body, dict) or body.get("host") is not None:
            return body
        name = body.get("name")
        if isinstance(name, str) and not re.fullmatch(USER_NAME_PATTERN, name):
            account = split_user_and_host(name)
            if account is not None:
                return {**body, "name": account[0], "host": account[1]}
        return body


class NameUser(OfChannel):
    """A request that identifies a user account by name or as `name@host`.

    If a replication channel is given, the account must be restricted to that channel.
    """

    name: Annotated[str, Field(min_length=1, max_length=_ACCOUNT_CHARACTERS_MAX)]
    host: AccountHost | None = None


class ChangeUser(CaptureOptions, NameUser):
    """A request to change an account. Omitted fields keep their values.

    `new_password` generates a random password. `all_tables` removes the account's table filter (`tables`), and
    `no_queries` stops forwarding its SQL queries to the source (`queries_as`).
    """

    role: RoleName | None = None
    password: Password | None = None
    new_password: StrictBool = False
    all_tables: StrictBool = False
    no_queries: StrictBool = False

    @model_validator(mode="after")
    def _asks_for_something(self) -> Self:
        if not self.model_dump(exclude_defaults=True, exclude={"name", "host", "channel", "accept_missing_tables"}):
            raise ValueError(
                "the request changes nothing about the user: role, password or new_password is "
                "needed, or another change"
            )
        if self.tables and self.all_tables:
            raise ValueError("tables and all_tables exclude each other")
        if self.queries_password is not None and self.no_queries:
            raise ValueError("no_queries excludes queries_as and queries_password")
        if self.queries_login is not None and self.no_queries:
            raise ValueError("no_queries excludes queries_login")
        if self.password is not None and self.new_password:
            raise ValueError("password and new_password exclude each other")
        return self


class ChangedUser(Body):
    """One account in a statement such as CREATE USER or ALTER USER that a node forwards to the Raft leader. If the
    statement sets a password, the password's hashes are included in base64.
    """

    name: Annotated[str, Field(min_length=1, max_length=USER_CHARACTERS_MAX)]
    sha2: str = ""
    native: str = ""
    sha2_digest: str = ""
    host: Annotated[str, Field(max_length=ACCOUNT_HOST_CHARS_MAX)] = ANY_HOST
    retain: StrictBool = False
    discard: StrictBool = False

    @property
    def key(self) -> str:
        """The key, made of user name and host, under which the cluster stores this account."""
        return account_key(self.name, self.host)


class Require(Body):
    """The TLS requirements of a `CREATE USER ... REQUIRE` or `ALTER USER ... REQUIRE` statement, as a node forwards
    them to the leader.
    """

    kind: Literal["", "ANY", "X509", "SPECIFIED"] = ""
    subject: str = ""
    issuer: str = ""
    cipher: str = ""


class ChangeUsers(Body):
    """An account statement (CREATE USER, ALTER USER, DROP USER, GRANT or REVOKE) that a node forwards to the Raft
    leader. See `relay.sql.administration`.
    """

    action: Literal["create", "password", "drop", "grant", "revoke"]
    users: Annotated[list[ChangedUser], Field(min_length=1)]
    rights: list[str] = []
    only_rights: list[str] | None = None
    """If not null, the list that replaces all rights of the affected accounts. It applies to the actions `create` and
    `password`.
    """
    lenient: StrictBool = False
    require: Require | None = None
    within: Annotated[StrictInt, Field(ge=0)] = 0
    """The number of the only replication channel whose users may be changed, or 0 for all channels."""
    tables: list[str] | None = None
    """The only tables that the users may see after the change, or an empty list for all tables.
    This applies to the actions `create` and `password`.
    """
    queries: str | None = None
    """The new `--queries-as` account, under which the users' SQL queries are forwarded to the source: a base64-encoded
    `SourceAccount`, or empty to stop forwarding. It applies to the actions `create` and `password`.
    """
    accepts_cascades: StrictBool | None = None
    """If null, the stored value stays, unless `tables` changes."""
    has_wildcards: StrictBool = False
    """Ignored, like the next two. Members of 0.9.0 send them."""
    has_login_tokens: StrictBool = False
    has_long_password: StrictBool = False
    is_of_files: StrictBool = False
    """True if the request is made for the configuration's `users`. It then touches no user that a command has made."""

    @property
    def names(self) -> list[str]:
        return [user.name for user in self.users]


class UserData(Data):
    """An account that may log in to kingbus. For an account that was created by `kingbus server start`, `listener_of`
    names the nodes that accept it. The list is empty for an account that all nodes accept.
    """

    name: str
    host: str = ANY_HOST
    role: str
    channel: str
    listener_of: list[str] = []
    tables: list[str] = []
    """The patterns of the tables whose binlog events this user may receive. An empty list means all tables."""
    queries_as: str = ""
    """The account on the source under which this user's forwarded queries run, or empty if its queries are not
    forwarded.
    """
    queries_login: str = ""
    """`aws-iam` if that account logs in with tokens, and otherwise empty."""


class NewUserData(UserData):
    """A newly created user. If the password was generated, this reply is the only one that shows it."""

    password: str | None
    warnings: list[str] = []


class SourceLoginData(Data):
    """The result of a test login to the source with the account (`queries_as`) under which kingbus forwards a user's
    SQL queries.
    """

    name: str
    host: str
    channel: str
    queries_as: str
    queries_login: str = ""
    result: str
    """The result of the test login: `ok`, `refused`, or `unchecked` if the source could not be asked."""
    reason: str
    is_account_unusable: bool = False
    """Whether the source refuses the account whatever the password, for example because it is locked."""
