"""The client, which writes through the stack's domain, and reports the responses to the checks."""

import itertools
from contextlib import suppress

import httpx2
import trio

from tests.applications.histories.project import DOMAIN
from tests.sim.cluster.histories.project import STACK
from tests.sim.cluster.histories.record import Record
from tests.sim.cluster.histories.site import Site
from tests.sim.cluster.histories.user import User

_TIMEOUT_S = 5.0


class RealSite(Site):
    """A write that was not acknowledged may or may not be stored, so the ledger never sees it."""

    def __init__(self, record: Record, user: User, client: httpx2.AsyncClient) -> None:
        super().__init__(record, lambda *_: True)
        self._user, self._client = user, client
        self._numbers = itertools.count()
        self._rows: dict[str, int] = {}
        self._turn = trio.Lock()
        self._error = ""

    async def send_request(self) -> None:
        async with self._turn:
            self._check_writers()
            error = await self._write(f"entry-{next(self._numbers)}")
            if error not in ("", self._error):
                self._record.note(f"a write fails: {error}")
            self._error = error
            self.availability.observe(is_serving=not error)

    async def _write(self, name: str) -> str:
        """Return why the write has failed; "" if it was acknowledged."""
        try:
            response = await self._post(f"/entries/{name}")
        except httpx2.TransportError as error:
            return type(error).__name__
        if response.status_code != 200:
            return f"status {response.status_code}"
        data, containers = response.json(), reversed(self._record.containers)
        db = next(each for each in containers if (each.namespace, each.volume) == (STACK, data["volume"]))
        self.ledger.observe(db, tuple(self._rows[each] for each in data["earlier"] if each in self._rows))
        self._rows[name] = self.ledger.acknowledge(db)
        return ""

    async def _post(self, path: str) -> httpx2.Response:
        """Like a browser with several addresses, go on to the next node if one refuses the connection."""
        cluster, options = (
            self._user.cluster,
            {"headers": {"Host": DOMAIN, "Connection": "close"}, "timeout": _TIMEOUT_S},
        )
        *others, last = (cluster.node(number).address for number in (self._user.choose_node(), *cluster.numbers))
        for address in others:
            with suppress(httpx2.ConnectError):
                return await self._client.post(f"http://{address}{path}", **options)
        return await self._client.post(f"http://{last}{path}", **options)
