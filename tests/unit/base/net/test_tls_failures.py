"""One thread has two TLS connections, and the peer of one of them dies."""

import socket
import ssl
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest

from kingbus.base.net.tls_failures import isolate_tls_failures
from tests.support.certificates import certificate
from tests.support.installations import REPOSITORY


def client_context():
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    return context


@pytest.fixture
def connect(tmp_path):
    isolate_tls_failures()
    serving = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    serving.load_cert_chain(*certificate(tmp_path))
    with ExitStack() as stack, ThreadPoolExecutor(1) as other_thread:

        def connected():
            near, far = socket.socketpair()
            accepting = other_thread.submit(serving.wrap_socket, far, server_side=True)
            client = stack.enter_context(client_context().wrap_socket(near))
            server = stack.enter_context(accepting.result())
            # The first read takes the session tickets, which would empty the queue.
            server.sendall(b"hello")
            assert client.recv(5) == b"hello"
            return client, server

        yield connected


def read(broken):
    if not broken.recv(1):
        raise EOFError


def shake_hands(_):
    near, far = socket.socketpair()
    far.close()
    with client_context().wrap_socket(near, do_handshake_on_connect=False) as client:
        client.do_handshake()


USES = {
    "read": read,
    "sendall": lambda broken: broken.sendall(b"x"),
    "write": lambda broken: broken.write(b"x"),
    "unwrap": lambda broken: broken.unwrap(),
    "handshake": shake_hands,
}


@pytest.mark.parametrize("use", USES)
def test_broken_connection_leaves_the_healthy_one_working(connect, use):
    (healthy, server), (broken, dead) = connect(), connect()
    dead.close()
    with pytest.raises((OSError, EOFError)):
        USES[use](broken)

    healthy.setblocking(False)
    with pytest.raises(ssl.SSLWantReadError):
        healthy.recv(1)
    server.sendall(b"y")
    assert healthy.recv(1) == b"y"


@pytest.mark.process
def test_the_command_isolates_its_sockets():
    code = (
        "import atexit, ssl; from kingbus.__main__ import main;"
        "atexit.register(lambda: print(ssl.SSLContext.sslsocket_class.__module__)); main()"
    )
    done = subprocess.run([sys.executable, "-c", code, "--version"], cwd=REPOSITORY, capture_output=True, text=True)
    assert done.stdout.splitlines()[-1] == isolate_tls_failures.__module__, done
