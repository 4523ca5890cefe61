"""Reads and writes the objects of one namespace at Kubernetes' API server."""

import ssl
from collections.abc import Mapping
from http import HTTPStatus
from pathlib import Path
from typing import Any, Final, Literal, Self

import httpx

from kingbus.base.errors import KingbusError
from kingbus.base.inputs.addresses import Address

Kind = Literal["secrets", "configmaps", "persistentvolumeclaims", "statefulsets"]

_SERVICE_ACCOUNT_FOLDER: Final = Path("/var/run/secrets/kubernetes.io/serviceaccount")
_REPLY_SECONDS_MAX: Final = 20.0
_CONNECT_RETRIES: Final = 4
"""The network of a new pod may need some seconds."""


class KubernetesError(KingbusError):
    """The API server could not be reached, or refused a request."""


class Namespace:
    """The objects of one namespace. Every method raises KubernetesError."""

    def __init__(self, name: str, *, url: str, token: str, tls: ssl.SSLContext) -> None:
        self._name = name
        self._client = httpx.Client(
            base_url=url,
            headers={"authorization": f"Bearer {token}"},
            timeout=_REPLY_SECONDS_MAX,
            transport=httpx.HTTPTransport(verify=tls, retries=_CONNECT_RETRIES),
            trust_env=False,
        )

    @classmethod
    def from_pod(cls, name: str, environment: Mapping[str, str]) -> Self:
        """Use the address and the service account that Kubernetes gives a pod."""
        try:
            server = Address(
                host=environment["KUBERNETES_SERVICE_HOST"], port=int(environment["KUBERNETES_SERVICE_PORT"])
            )
            token = (_SERVICE_ACCOUNT_FOLDER / "token").read_text().strip()
            tls = ssl.create_default_context(cafile=_SERVICE_ACCOUNT_FOLDER / "ca.crt")
        except (KeyError, ValueError, OSError) as error:
            raise KubernetesError(f"this must run in a pod with a service account: {error}") from None
        # Python 3.13 would refuse the authorities of older clusters, which lack a key identifier.
        tls.verify_flags &= ~ssl.VERIFY_X509_STRICT
        return cls(name, url=f"https://{server}", token=token, tls=tls)

    def close(self) -> None:
        self._client.close()

    def read(self, kind: Kind, name: str) -> dict[str, Any] | None:
        """Return the object, or None if there is none."""
        return self._request("GET", kind, name, None, expected=HTTPStatus.NOT_FOUND)

    def create(self, kind: Kind, name: str, content: Mapping[str, Any]) -> bool:
        """Create the object, or return False if it exists."""
        return self._request("POST", kind, "", _with_metadata(name, content), expected=HTTPStatus.CONFLICT) is not None

    def replace(self, kind: Kind, name: str, content: Mapping[str, Any]) -> None:
        self._request("PUT", kind, name, _with_metadata(name, content), expected=None)

    def _request(
        self, method: str, kind: Kind, name: str, body: object, *, expected: HTTPStatus | None
    ) -> dict[str, Any] | None:
        """Return the reply, or None if it has the `expected` status of failure."""
        group = "apis/apps" if kind == "statefulsets" else "api"
        path = f"/{group}/v1/namespaces/{self._name}/{kind}/{name}".rstrip("/")
        try:
            reply = self._client.request(method, path, json=body)
            if reply.status_code == expected:
                return None
            content: dict[str, Any] = reply.json()
        except (httpx.HTTPError, ValueError) as error:
            raise KubernetesError(
                f"Kubernetes' API server at {self._client.base_url} did not answer {method} {path}: {error}",
                hint="let the hook's pod reach it, if a NetworkPolicy limits the namespace's egress",
            ) from None
        if not reply.is_success:
            raise KubernetesError(f"Kubernetes refused {method} {path}: {content.get('message', reply.status_code)}")
        return content


def _with_metadata(name: str, content: Mapping[str, Any]) -> dict[str, Any]:
    # Without the label of the instance, by which Argo CD would take the object for its own, and prune it.
    return {"metadata": {"name": name, "labels": {"app.kubernetes.io/name": "kingbus"}}, **content}
