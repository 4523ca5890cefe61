"""The process that nodes and commands are forked from (see `forking.py`).

It computes once what every fork would compute with the same result. A few tests start the real command, and so cover
the start without this.
"""

import atexit
import gc
import importlib
import itertools
import os
import pkgutil
import ssl
import sys
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NoReturn

import pydantic
import trio  # noqa: F401  # before httpcore, as in `kingbus.__main__`

import kingbus
from kingbus.__main__ import main as run
from kingbus.cli import features
from kingbus.cli.command_line import Group
from kingbus.cli.main import build_command_tree
from kingbus.daemon.tls import peer_tls
from kingbus.mysql.protocol import auth
from kingbus.relay.replicas.server import certificate
from kingbus.transport import tls
from tests.support import call_recorder
from tests.support.forking import fork_on_request
from tests.support.passwords import LISTENER_PASSWORD

_IMPORTED_LATE = ("encodings.idna", "pydantic.v1", "httpcore", "h11")


def _import_everything() -> None:
    for module in pkgutil.walk_packages(kingbus.__path__, "kingbus."):
        importlib.import_module(module.name)
    for name in _IMPORTED_LATE:
        importlib.import_module(name)


def _subclasses(kind: type) -> Iterator[Any]:
    for each in kind.__subclasses__():
        yield each
        yield from _subclasses(each)


def _build_models() -> None:
    for model in list(_subclasses(pydantic.BaseModel)):
        if model.__module__.startswith("kingbus."):
            model.model_rebuild(raise_errors=False)


def _make_keys() -> None:
    """Every new cluster needs two RSA keys, each of which takes a tenth of a second or more."""
    keys = [certificate._generate_rsa_key() for _ in range(2)]
    certificate._generate_rsa_key = itertools.cycle(keys).__next__


def _hash_the_usual_password() -> None:
    """Each node would run scrypt for it several times. Other passwords are hashed as always."""
    usual, usual_salt = (LISTENER_PASSWORD.encode(), auth.make_handshake_salt(os.urandom(auth.SALT_SIZE)))
    scrypt, make_verifier = auth._hash_with_scrypt, auth.hash_password_for_storage
    digest = scrypt(usual, usual_salt)
    auth._hash_with_scrypt = lambda *given: digest if given == (usual, usual_salt) else scrypt(*given)
    auth.hash_password_for_storage = lambda password, *, salt, **options: make_verifier(
        password, salt=usual_salt if password == usual else salt, **options
    )


def _choose_a_fast_curve() -> None:
    """A member makes dozens of handshakes. Where the system prefers P-384, each takes 15 ms."""

    def client_context(authorities: str) -> ssl.SSLContext:
        context = tls.client_context(authorities)
        context.set_ecdh_curve("prime256v1")
        return context

    peer_tls.client_context = client_context
    client_context("")  # OpenSSL looks up its algorithms for the first one


def _exit(status: int) -> NoReturn:
    """End as Python does, but without freeing every object, which would copy every page."""
    threading._shutdown()  # type: ignore[attr-defined]
    atexit._run_exitfuncs()
    sys.stdout.flush()
    sys.stderr.flush()
    os._exit(status)


def main() -> None:
    """Prepare, then fork on request."""
    _import_everything()
    _build_models()
    line = features.registered()
    for name, member in line.members.items():
        for inner in [(each,) for each in member.members] if isinstance(member, Group) else [()]:
            build_command_tree(line, name, *inner)
    _make_keys()
    _hash_the_usual_password()
    _choose_a_fast_curve()
    gc.freeze()
    if not fork_on_request():
        _exit(0)
    if directory := os.environ.get(call_recorder.VARIABLE):
        call_recorder.install(Path(directory))
    try:
        run()
    except SystemExit as end:
        if isinstance(end.code, int):
            _exit(end.code)
        raise


if __name__ == "__main__":
    main()
