"""Kubernetes' API server without machines: it checks and stores what is applied, runs nothing."""

import secrets
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import rsa

from tests.support import installations, processes
from tests.support.waiting import wait_for


class Kubectl:
    """The command, for this server."""

    def __init__(self, server: str, token: str) -> None:
        self.server, self.token = server, token
        login = [f"--server={server}", f"--token={token}", "--insecure-skip-tls-verify"]
        self._command = [installations.of_containers("kubectl"), "--kubeconfig=/dev/null", *login]

    def __call__(self, *words: str) -> subprocess.CompletedProcess[str]:
        command = [*self._command, *words]
        return subprocess.run(command, capture_output=True, text=True, timeout=60, cwd=installations.REPOSITORY)


def _write_key(file: Path) -> None:
    """For the accounts of pods, without which the server does not start."""
    key = rsa.generate_private_key(public_exponent=65537, key_size=2048)
    file.write_bytes(
        key.private_bytes(serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    )


@contextmanager
def api_server(directory: Path) -> Iterator[Kubectl]:
    """Started with its store, both on ports of their own."""
    client, peer, port = (processes.free_port() for _ in range(3))
    store, key, token = f"http://127.0.0.1:{client}", directory / "pods.key", secrets.token_hex()
    _write_key(key)
    (directory / "tokens.csv").write_text(f'{token},test,test,"system:masters"\n')
    commands = {
        "etcd": [
            f"--data-dir={directory}/etcd",
            f"--listen-client-urls={store}",
            f"--advertise-client-urls={store}",
            f"--listen-peer-urls=http://127.0.0.1:{peer}",
            "--unsafe-no-fsync",
        ],
        "kube-apiserver": [
            f"--etcd-servers={store}",
            "--bind-address=127.0.0.1",
            f"--secure-port={port}",
            f"--cert-dir={directory}",
            f"--token-auth-file={directory}/tokens.csv",
            f"--service-account-key-file={key}",
            f"--service-account-signing-key-file={key}",
            "--service-account-issuer=https://kubernetes.default.svc",
            "--service-cluster-ip-range=10.96.0.0/16",
        ],
    }
    kubectl = Kubectl(f"https://127.0.0.1:{port}", token)
    with ExitStack() as started:
        for name, options in commands.items():
            log = directory / f"{name}.log"
            command = [installations.of_containers(name), *options]
            started.callback(processes.kill, processes.start(command, log=log))
        wait_for(
            lambda: kubectl("get", "--raw", "/readyz").stdout == "ok",
            what="the API server",
            every=0.5,
            seconds=90,
            explain=lambda: processes.tail(directory / "kube-apiserver.log"),
        )
        yield kubectl
