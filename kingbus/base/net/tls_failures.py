"""Keeps the failure of one TLS connection from breaking another one.

OpenSSL keeps a queue of errors for each thread. Python 3.14 leaves an error of the operating system in that queue when
it raises it (CPython's issue 148594). The thread's next TLS read that has to wait then fails with the same error, on
whichever connection. So a guard that had just lost the source would lose a healthy candidate too.
"""

import functools
import ssl
from collections.abc import Callable
from typing import Any


def isolate_tls_failures() -> None:
    """Let every TLS socket that the process makes from now on leave no error behind.

    That includes the sockets of libraries, which share their threads with ours.
    """
    ssl.SSLContext.sslsocket_class = _IsolatedSocket


@functools.cache
def _scratch_context() -> ssl.SSLContext:
    return ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)


def _empty_error_queue() -> None:
    # Python has no function for that, but does it whenever it makes a TLS object.
    _scratch_context().wrap_bio(ssl.MemoryBIO(), ssl.MemoryBIO(), server_side=True)


def _leaving_no_error(method: Callable[..., Any]) -> Callable[..., Any]:
    @functools.wraps(method)
    def call(*arguments: Any, **options: Any) -> Any:
        try:
            return method(*arguments, **options)
        except ssl.SSLError:
            raise  # Python has emptied the queue.
        except OSError:
            _empty_error_queue()
            raise

    return call


class _IsolatedSocket(ssl.SSLSocket):
    """A TLS socket that empties the queue after a failure. Its other methods for data call one of these."""

    do_handshake = _leaving_no_error(ssl.SSLSocket.do_handshake)
    read = _leaving_no_error(ssl.SSLSocket.read)
    send = _leaving_no_error(ssl.SSLSocket.send)
    write = _leaving_no_error(ssl.SSLSocket.write)
    unwrap = _leaving_no_error(ssl.SSLSocket.unwrap)
