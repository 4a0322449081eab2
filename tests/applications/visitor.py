"""Reaches a domain over HTTPS at a given address, and verifies its certificate."""

import ssl
from pathlib import Path

import httpx2

WAIT_S = 600.0


class Visitor(httpx2.Client):
    """A client with cookies. Set `address` to visit another node."""

    def __init__(self, domain: str, address: str, ca: Path) -> None:
        self.domain, self.address, self.ca = domain, address, ca
        self.tls = ssl.create_default_context(cafile=ca)
        # Like a browser, it waits for longer than the proxy holds a request.
        super().__init__(base_url=f"https://{domain}", transport=_Transport(self), trust_env=False, timeout=90)

    def keep_alive(self) -> None:
        """Reuse connections from now on, as most clients do. The proxy then reuses those to the replicas, too."""
        self._transport = _Transport(self, idle_connections=10)


class _Transport(httpx2.HTTPTransport):
    def __init__(self, visitor: Visitor, idle_connections: int = 0) -> None:
        # A rebooted host does not close its connections, and unlike browsers, httpx does not retry on a new one.
        super().__init__(verify=visitor.tls, limits=httpx2.Limits(max_keepalive_connections=idle_connections))
        self._visitor = visitor

    def handle_request(self, request: httpx2.Request) -> httpx2.Response:
        url, domain = request.url, self._visitor.domain
        assert (url.scheme, url.host, url.port) == ("https", domain, None), f"the application links to {url}"
        resolved = httpx2.Request(
            request.method,
            url.copy_with(host=self._visitor.address),
            headers=request.headers,
            stream=request.stream,
            extensions={**request.extensions, "sni_hostname": domain},
        )
        return super().handle_request(resolved)
