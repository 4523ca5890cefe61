"""Lets a session of `requests` trust `archive.ca` by the rules that kingbus has for every authority."""

import ssl
from typing import Any

from requests.adapters import HTTPAdapter

from kingbus.base.security.certificate_files import set_chain_verification_flags


class PrivateAuthorityAdapter(HTTPAdapter):
    """For requests whose `verify` names a file. urllib3's own context refuses what `openssl req -x509` makes."""

    def __init__(self, **options: Any) -> None:
        super().__init__(**options)
        # It trusts nobody until urllib3 has loaded that file.
        self._context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        set_chain_verification_flags(self._context)

    def build_connection_pool_key_attributes(self, *arguments: Any, **options: Any) -> Any:
        host, pool = super().build_connection_pool_key_attributes(*arguments, **options)
        return host, {**pool, "ssl_context": self._context}
