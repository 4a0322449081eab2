"""Serves the cluster's image registry on loopback, where container engines need no TLS certificate.

The daemon has its own credentials, which grant access to all images. Users log in with their own credentials and
permissions.
"""

import base64
import ipaddress
import secrets
from functools import partial

import structlog
import trio

from runtime.engine.registry_login import RegistryLogin
from runtime.registry.distribution import DistributionApi
from runtime.registry.http import serve_connection
from runtime.registry.messages import (
    LOOPBACK_HEADER,
    RegistryCaller,
    RegistryRequest,
    RegistryResponse,
    UserRequestHandler,
    error_response,
)

log = structlog.get_logger()

RETRY_S = 10.0
_USERNAME = "_node"
"""No user can have this name."""


class RegistryListener:
    """The registry's loopback listener, for this machine's container engine.

    Attributes:
        address: host and port, as used in image names.
        problem: why the registry is not listening; "" while it is.
        answer_user: the handler for requests with user credentials; set once the API is ready.
    """

    def __init__(self, distribution: DistributionApi, *, bind: str, port: int) -> None:
        self._distribution = distribution
        self._host, self._port = choose_loopback_address(bind), port
        self._password = secrets.token_urlsafe(24)
        self.address = f"{self._host}:{port}"
        self.problem = "the daemon is starting"
        self.answer_user: UserRequestHandler | None = None

    @property
    def login(self) -> RegistryLogin:
        """The daemon's registry credentials. They change each time the daemon starts."""
        return RegistryLogin(
            place=self.address, username=_USERNAME, password=self._password, source="the cluster's registry"
        )

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Serve requests and discard idle uploads until cancelled.

        It counts as started after the first attempt to listen. While another program holds the port, the daemon runs
        without the loopback registry and keeps retrying.
        """
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._distribution.run)
            await self._listen(task_status)

    async def _listen(self, task_status: trio.TaskStatus[None]) -> None:
        while True:
            try:
                listeners = await trio.open_tcp_listeners(self._port, host=self._host)
            except OSError as error:
                if not self.problem.startswith("cannot"):
                    log.warning("registry_not_open", address=self.address, reason=str(error))
                self.problem = f"cannot listen on {self.address} (--registry-port): {error.strerror or error}"
                task_status.started()
                task_status = trio.TASK_STATUS_IGNORED
                await trio.sleep(RETRY_S)
                continue
            self.problem, self._distribution.on_loopback = "", f"{self.address} {secrets.token_hex(16)}"
            task_status.started()
            await trio.serve_listeners(partial(serve_connection, handler=self._respond), listeners)

    async def _respond(self, request: RegistryRequest) -> RegistryResponse:
        expected = base64.b64encode(f"{_USERNAME}:{self._password}".encode()).decode()
        given = request.headers.get("authorization", "").removeprefix("Basic ")
        if secrets.compare_digest(given.encode(), expected.encode()):
            return await self._distribution.handle_request(
                request, RegistryCaller(_allow_any_namespace, _allow_any_namespace)
            )
        # Engines first send a request without credentials to learn how to log in, which must work as soon as they pull.
        # An engine with credentials from the daemon's previous run must not be treated as a user guessing passwords.
        if given and _parse_username(given) != _USERNAME and self.answer_user is not None:
            return await self.answer_user(request, self._host)
        answer = error_response(401, "UNAUTHORIZED", "log in first")
        headers = {"WWW-Authenticate": 'Basic realm="hivemind"', LOOPBACK_HEADER: self._distribution.on_loopback}
        return RegistryResponse(status=401, headers={**answer.headers, **headers}, body=answer.body)


def _parse_username(credentials: str) -> str:
    """Return the user name from HTTP Basic credentials, or "" if they are malformed."""
    try:
        return base64.b64decode(credentials).partition(b":")[0].decode()
    except ValueError:
        return ""


def _allow_any_namespace(namespace: str) -> bool:
    return True


def choose_loopback_address(bind: str) -> str:
    """Return the registry's loopback address for a daemon that listens on `bind`.

    Several daemons on one machine use different loopback addresses.
    """
    address = ipaddress.ip_address(bind)
    return bind if address.version == 4 and address.is_loopback else "127.0.0.1"
