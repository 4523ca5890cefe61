"""The parts of a login at a database server: the way to log in, the AWS region for which a token is signed, the size
limit for a password, and the user name.

Users may mistakenly type a password into a user name, in the form NAME:PASSWORD that token files and URLs use. User
names are stored, logged and shown to anyone with read access, so such a password must be detected early, and masked.
"""

import re
from collections.abc import Iterable
from typing import Final

PASSWORD_LOGIN: Final = "password"
AWS_IAM_LOGIN: Final = "aws-iam"
LOGINS: Final = (PASSWORD_LOGIN, AWS_IAM_LOGIN)

_REGION: Final = r"[a-z]{2,8}(?:-[a-z]{2,16}){1,3}-[0-9]{1,2}"
# China has the region after `rds`: NAME.ID.rds.cn-north-1.amazonaws.com.cn.
_RDS_HOST_PATTERN: Final = re.compile(rf".+\.(?:({_REGION})\.rds|rds\.({_REGION}))\.amazonaws\.com(?:\.cn)?\.?")

SOURCE_PASSWORD_BYTES_MAX: Final = 16 << 10
"""Far more than MySQL's own passwords may have, because a provider's login token takes the place of one."""
PASSWORD_TOO_LONG_MESSAGE: Final = f"is longer than {SOURCE_PASSWORD_BYTES_MAX} bytes, the most for a password"

USER_CHARACTERS_MAX: Final = 32
USER_NAME_PATTERN: Final = rf"[A-Za-z0-9_.@-]{{1,{USER_CHARACTERS_MAX}}}"
PASSWORD_IN_NAME_MESSAGE: Final = "takes only a name, not NAME:PASSWORD: give the password separately"
"""The error message for a user name that was typed as NAME:PASSWORD. It is worded to follow the name of the option or
field.
"""

_USER_AT_IPV6_REGEX: Final = re.compile(r"""[^:]*@['"`]?[0-9a-f%_]*(:[0-9a-f%_.]*){2,7}(/\d+)?['"`]?""", re.IGNORECASE)


def encode_login(login: str) -> str:
    """Return the stored form of a way to log in. That of a password is empty, as in entries from before tokens."""
    return "" if login == PASSWORD_LOGIN else login


def choose_aws_region(named: str, host: str = "") -> str:
    """Return the named region, else that of an RDS host name, else "", which leaves it to the AWS configuration.

    Raises ValueError if `named` is no region's name, or if the host is in another region.
    """
    if named and not re.fullmatch(_REGION, named):
        raise ValueError("must be the name of an AWS region, such as eu-west-1")
    found = _RDS_HOST_PATTERN.fullmatch(host.lower())
    of_host = (found[1] or found[2]) if found else ""
    if named and of_host and named != of_host:
        raise ValueError(f"is {named}, but {host} is in {of_host}")
    return named or of_host


def is_password_too_long(password: str) -> bool:
    return len(password.encode(errors="replace")) > SOURCE_PASSWORD_BYTES_MAX


def name_contains_password(name: str, password: str | None) -> bool:
    """Return whether the user name `name` seems to have been typed as NAME:PASSWORD. `password` is the password that
    was given separately, if any.

    MySQL allows a colon in a user name, so such a name is accepted if it comes with a different password.
    """
    return ":" in name and (not password or name.endswith(f":{password}"))


def mask_password_in_name(name: str) -> str:
    """Return a user name with everything after its first colon replaced by `***`, in case it was typed as
    NAME:PASSWORD. A name of the form NAME@IPV6-ADDRESS is returned unchanged.
    """
    if ":" not in name or _USER_AT_IPV6_REGEX.fullmatch(name):
        return name
    return f"{name.partition(':')[0]}:***"


def mask_passwords_in_text(text: str, names: Iterable[str]) -> str:
    """Return `text`, such as an error message, with each of `names` that was typed as NAME:PASSWORD replaced by
    `NAME:***`.
    """
    for name in names:
        if mask_password_in_name(name) != name and not name.endswith(":"):
            text = text.replace(name, mask_password_in_name(name))
    return text
