"""Starts and stops the HTTP servers of the admin API and the metrics, and sets their access rules."""

from collections.abc import Awaitable, Callable
from functools import partial

import trio

from kingbus import __version__
from kingbus.admin.http.access import AccessSettings, AsgiApp
from kingbus.admin.http.app import create_app
from kingbus.admin.http.pacing import HandshakePacer
from kingbus.admin.http.server import create_metrics_app, require_tls_except_for_probes, serve_http
from kingbus.admin.http.tls import HttpPortTlsConfig
from kingbus.admin.service.operations import AdminOperationRegistry
from kingbus.base import metrics
from kingbus.base.net.connection_limits import ConnectionLimiter
from kingbus.base.net.open_files import PortConnectionLimits
from kingbus.base.net.sockets import bound_address
from kingbus.base.pb.command_pb2 import Authentication
from kingbus.daemon.side_tasks import BackgroundTaskSupervisor
from kingbus.daemon.startup.options import NodeOptions
from kingbus.daemon.startup.sockets import BoundNodeSockets
from kingbus.daemon.tls.admin_tls import AdminApiTlsManager


class HttpEndpoints:
    """Runs the HTTP servers of the admin API and the metrics, on sockets that are already listening."""

    def __init__(
        self,
        options: NodeOptions,
        sockets: BoundNodeSockets,
        tls: AdminApiTlsManager | None,
        of_cluster: Callable[[], Awaitable[Authentication]] | None = None,
    ) -> None:
        """Prepare the HTTP servers of the admin API and the metrics. `tls` is set if admin-url uses https.

        The callback `of_cluster` returns the credentials that the whole cluster requires for admin API requests.
        """
        self._of_cluster = of_cluster
        self._options = options
        self._tls = tls
        self._sockets = sockets
        self._stop = trio.Event()
        self._stopped = trio.Event()
        self.admin_url = self._bound_admin_url()

    def _bound_admin_url(self) -> str:
        """Return the URL at which the admin API really listens. That is the configured `admin-url`, unless the socket
        was bound to another address or port, as when the API is restricted to loopback.
        """
        config, bound = self._options.config, bound_address(self._sockets.admin)
        as_configured = config.admin_listen_address == config.admin_url.address
        if as_configured and bound.port == config.admin_url.address.port:
            return str(config.admin_url)
        return f"{config.admin_url.scheme}://{bound}"

    def _build_port_tls_settings(self, *, is_metrics: bool = False) -> HttpPortTlsConfig | None:
        tls = self._tls
        if tls is None:
            return None
        return HttpPortTlsConfig(
            get_ssl_context=lambda: tls.context,
            get_revoked_certificates=tls.revoked,
            allows_plain_http=is_metrics,
            pacer=HandshakePacer() if is_metrics else None,
        )

    async def run(
        self,
        operations: AdminOperationRegistry,
        refresh_metrics: Callable[[], Awaitable[None]],
        tasks: BackgroundTaskSupervisor,
        *,
        task_status: trio.TaskStatus[None],
    ) -> None:
        """Serve the admin API and the metrics over HTTP until `stop` is called. An error in one request does not stop
        the servers.
        """

        async def exposition() -> bytes:
            await refresh_metrics()
            return metrics.render_prometheus_text()

        app = create_app(operations, version=__version__, access=self.access_settings(), exposition=exposition)
        prometheus = operations.added.around_metrics_port(create_metrics_app(exposition, app))
        async with trio.open_nursery() as nursery:
            nursery.start_soon(
                tasks.run, "audit", partial(operations.audit.retry_queued_lines_until_stopped, self._stop), self._stop
            )
            nursery.start_soon(tasks.run, "history", partial(operations.history.run, self._stop), self._stop)
            for name, task in operations.added.http_tasks.items():
                nursery.start_soon(tasks.run, name, partial(task, self._stop), self._stop)
            await self._start_servers(nursery, app, prometheus)
            task_status.started()
        self._stopped.set()

    async def serve_in_the_interim(self, app: AsgiApp, exposition: Callable[[], Awaitable[bytes]]) -> None:
        """Serve `app` in place of the admin API until cancelled, and then let the accepted requests end."""

        async def serve() -> None:
            with trio.CancelScope(shield=True):
                async with trio.open_nursery() as servers:
                    await self._start_servers(servers, app, create_metrics_app(exposition, app), is_interim=True)

        async with trio.open_nursery() as nursery:
            nursery.start_soon(serve)
            try:
                await trio.sleep_forever()
            finally:
                self._stop.set()

    async def _start_servers(
        self,
        nursery: trio.Nursery,
        app: AsgiApp,
        prometheus: AsgiApp,
        *,
        is_interim: bool = False,
    ) -> None:
        serve = partial(serve_http, is_interim=is_interim)
        sockets, limits = self._sockets, PortConnectionLimits.for_current_process()
        limiter = ConnectionLimiter("admin", limits.admin)
        await nursery.start(serve, app, sockets.admin, self._stop, limiter, self._build_port_tls_settings())
        limiter = ConnectionLimiter("metrics", limits.metrics)
        tls = self._build_port_tls_settings(is_metrics=True)
        # Allow plain HTTP for all paths if the port is on loopback, where nobody can eavesdrop, so that a local
        # Prometheus needs no certificates.
        if tls is not None and not bound_address(sockets.metrics).is_loopback:
            prometheus = require_tls_except_for_probes(prometheus, limiter.what)
        await nursery.start(serve, prometheus, sockets.metrics, self._stop, limiter, tls)

    async def stop(self) -> None:
        """Stop accepting connections, and wait for pending replies."""
        self._stop.set()
        await self._stopped.wait()

    def access_settings(self) -> AccessSettings:
        config, credentials, hosts = self._options.config, self._options.credentials, None
        is_private = config.auth.allows_anonymous_access and not config.auth.insecure
        if is_private:
            names = (config.admin_url.address.host, *config.admin_tls.names)
            hosts = frozenset({"localhost", *(name.lower() for name in names)})
        return AccessSettings(
            token=credentials.token,
            read_only_token=credentials.read_token,
            allowed_host_names=hosts,
            skips_authentication=config.auth.allows_anonymous_access,
            trusts_only_own_user=is_private,
            get_cluster_auth_settings=self._of_cluster,
        )
