"""A running admin API of a pair of members, for commands to talk to."""

import threading
from pathlib import Path
from typing import Self

import trio

from kingbus.admin.http.access import AccessSettings
from kingbus.admin.http.app import create_app
from kingbus.admin.http.server import serve_http
from kingbus.admin.http.tls import HttpPortTlsConfig
from kingbus.base.inputs.addresses import Address
from kingbus.base.net.sockets import bound_address, open_listening_socket
from kingbus.base.security.authority import ClusterCertificateAuthority
from kingbus.base.security.certificate_files import read_certificate_and_key
from kingbus.base.security.secrets import Secret
from tests.support.admin.fakes import Pair
from tests.support.issued import issue


class RunningApi:
    """n2's admin API (a follower's), over HTTP, in a thread."""

    def __init__(self, token: str = "", directory: Path | None = None) -> None:
        """With a `directory` for the certificate it is HTTPS."""
        self.pair = Pair()
        access = AccessSettings(token=Secret(token)) if token else AccessSettings()
        self._app = create_app(self.pair.n2.operations, version="1.2.3", access=access)
        self._socket = open_listening_socket(Address(host="127.0.0.1", port=0), what="admin-url")
        self.url = f"http://{bound_address(self._socket)}"
        self._tls = None
        if directory is not None:
            authority = ClusterCertificateAuthority.derive_from_cluster_key(self.pair.secret)
            context = read_certificate_and_key(*issue(directory, authority=authority)).build_server_tls_context()
            self._tls = HttpPortTlsConfig(get_ssl_context=lambda: context)
            self.url = f"https://localhost:{bound_address(self._socket).port}"
        self._started = threading.Event()
        self._thread = threading.Thread(target=trio.run, args=(self._run,))

    async def _run(self) -> None:
        self._token = trio.lowlevel.current_trio_token()
        self._stop = trio.Event()
        async with trio.open_nursery() as nursery:
            await nursery.start(serve_http, self._app, self._socket, self._stop, None, self._tls)
            self._started.set()

    def __enter__(self) -> Self:
        self._thread.start()
        assert self._started.wait(10)
        return self

    def __exit__(self, *_: object) -> None:
        self._token.run_sync_soon(self._stop.set)
        self._thread.join(10)
        assert not self._thread.is_alive()
