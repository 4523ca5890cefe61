"""Lets MySQL try a clone up to the point at which it would write the first file.

`CLONE INSTANCE ... DATA DIRECTORY` leaves the recipient's own data alone. The recipient logs in at the donor, and
compares versions, platforms, character sets, plugins and packet sizes, exactly as for a real clone. Only then does it
create the directory. So with a directory that nobody can create, the error about that directory proves that all those
checks have passed.
"""

from collections.abc import Callable
from contextlib import closing, suppress
from types import TracebackType
from typing import Final, Self

from kingbus.base.errors import KingbusError
from kingbus.failover.seed import clone, prerequisites
from kingbus.mysql.servers.dialect import quoted
from kingbus.mysql.servers.errors import ServerConnectionLostError, ServerError, ServerRefusedError
from kingbus.mysql.servers.server import AdminServerConnection, OperatorAccount

_UNCREATABLE_DIRECTORY_PATH: Final = "/dev/null/kingbus"
_CANNOT_CREATE_DIRECTORY_ERROR_CODE: Final = 1006
_MISSING_PLUGIN_ERROR_CODE: Final = 3870
_TRIAL_CLONE_SECONDS_MAX: Final = 60.0


class CloneDryRun:
    """Tests whether MySQL's CLONE into one server would work, without copying or erasing anything.
    All methods block.

    A test may install plugins on the server. If the `with` block ends with an error, those plugins are uninstalled
    again.
    """

    def __init__(self, server: AdminServerConnection, account: OperatorAccount, report: Callable[[str], None]) -> None:
        self._server = server
        self._account = account
        self._report = report
        self._installed: list[str] = []

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, _: TracebackType | None) -> None:
        for name in reversed(self._installed) if error else ():
            try:
                clone.uninstall_plugin(self._server, name, self._report)
            except ServerError as failure:
                self._report(f"note: the plugin {name} stays installed: {failure}")

    def run(self, donor: AdminServerConnection) -> None:
        """Test CLONE from the server `donor` without copying data, installing the required plugins first. Raises
        KingbusError if a real clone would fail at its start.
        """
        server, report = self._server, self._report
        self._installed += clone.install_clone_plugins(server, report)
        # Install the clone plugin at the donor. It is never removed there, since another recipient may be using it.
        clone.install_clone_plugins(donor, report)
        refusal = self._attempt_trial_clone(donor)
        if refusal and refusal.code == _MISSING_PLUGIN_ERROR_CODE:
            # CLONE reported a missing plugin, so install the donor's plugins and retry. Early MySQL releases require
            # the same plugins to be installed, whereas later releases need only their library files.
            self._installed += clone.install_clone_plugins(server, report, like=donor)
            refusal = self._attempt_trial_clone(donor)
        if refusal:
            raise KingbusError(
                f"{server.address} cannot clone {donor.address}: {refusal}",
                hint="nothing was erased; fix the cause, or name another donor with --from",
            ) from refusal

    def _attempt_trial_clone(self, donor: AdminServerConnection) -> ServerError | None:
        """Run CLONE INSTANCE into a directory that cannot be created, so that MySQL makes all its checks but copies
        nothing. Return the error with which a real clone of `donor` would fail at its start, or None.
        """
        server = self._server
        # Begin the statement with an SQL comment, so that `is_clone_running`, which looks for "CLONE INSTANCE" in the
        # process list, does not take this test for a real clone.
        statement = f"/* rehearsal */ {clone.build_clone_statement(donor.address, self._account)}"
        statement += f" DATA DIRECTORY = {quoted(_UNCREATABLE_DIRECTORY_PATH)}"
        if prerequisites.has_encrypted_data(donor):
            statement += " REQUIRE SSL"
        allowed = server.rows("SELECT @@GLOBAL.clone_valid_donor_list")[0][0]
        with closing(server.create_second_connection()) as session:
            session_id = int(session.rows("SELECT CONNECTION_ID()")[0][0])
            server.rows("SET @@GLOBAL.clone_valid_donor_list = %s", (donor.address,))
            try:
                session.ask(statement, seconds=_TRIAL_CLONE_SECONDS_MAX)
            except ServerRefusedError as error:
                return None if error.code == _CANNOT_CREATE_DIRECTORY_ERROR_CODE else error
            except ServerConnectionLostError:
                with suppress(ServerRefusedError):
                    server.ask(f"KILL {session_id}")
                return ServerError(f"the donor has not answered within {_TRIAL_CLONE_SECONDS_MAX:.0f} s")
            finally:
                server.rows("SET @@GLOBAL.clone_valid_donor_list = %s", (allowed,))
        return None
