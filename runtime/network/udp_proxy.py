"""The userspace UDP proxy for one published or virtual port.

A client keeps its backend until that backend leaves the route or the client goes idle.
"""

from collections.abc import Awaitable, Callable
from functools import partial
from typing import cast

import structlog
import trio

from runtime.network import udp_reply_source
from runtime.network.balancer import Balancer
from runtime.network.dial import CONNECTION_ERRORS, Dialer, DialFailed
from runtime.network.routes import Frontend
from runtime.network.tcp_proxy import BackendMapper, ClientPredicate, PolicyPredicate
from runtime.network.udp_relay import DATAGRAM_BYTES, exchange
from runtime.supervision.error_boundary import catch_and_report

log = structlog.get_logger()

MAX_CLIENTS = 1024
MAX_QUEUED_DATAGRAMS = 64
"""The queue limit per client, e.g. while its backend is being dialed. Further datagrams are dropped."""
_RECEIVE_PAUSE_S = 0.01
_Flow = tuple[tuple[str, int], udp_reply_source.Ancillary]
"""The key of a flow: the client's address, and the local address that the client sent to."""


class UdpClient:
    """One client of a shared UDP socket, presented as a `datagrams.DatagramFlow` flow.

    Attributes:
        server: the local address and port at which its datagrams arrive.
        is_served: returns whether the client's backend is still in the route. If not, the flow to it ends.
        held: the datagram that arrived as a flow ended. It becomes the first datagram of the next flow.
    """

    def __init__(
        self, address: tuple[str, int], server: tuple[str, int], send: Callable[[bytes], Awaitable[object]]
    ) -> None:
        self.address = address
        self.server = server
        self.is_served: Callable[[], bool] = lambda: True
        self.held: bytes | None = None
        self._send = send
        self._queue, self._queued = trio.open_memory_channel[bytes](MAX_QUEUED_DATAGRAMS)

    def enqueue(self, data: bytes) -> None:
        """Queue a datagram for the backend, or drop it if the queue is full."""
        try:
            self._queue.send_nowait(data)
        except trio.WouldBlock:
            log.info("mesh_datagram_lost", client=self.address[0], reason="the backend is not keeping up")

    async def receive(self) -> bytes | None:
        data = await self._queued.receive() if self.held is None else self.held
        if not self.is_served():
            self.held = data
            return None
        self.held = None
        return data

    async def send(self, data: bytes) -> None:
        await self._send(data)


class UdpPortProxy:
    """Forwards datagrams for one frontend. Beyond `MAX_CLIENTS` flows, datagrams of new clients are dropped."""

    def __init__(
        self,
        frontend: Frontend,
        balancer: Balancer,
        dialer: Dialer,
        *,
        admits: ClientPredicate | None,
        allows: PolicyPredicate,
        idle_s: float,
        aim: BackendMapper = lambda backend: backend,
    ) -> None:
        self._aim = aim
        self._frontend = frontend
        self._admits = admits
        self._allows = allows
        self._balancer = balancer
        self._dialer = dialer
        self._idle_s = idle_s
        self._clients: dict[_Flow, UdpClient] = {}

    async def serve(self, socket: trio.socket.SocketType) -> None:
        """Receive until cancelled, then close `socket`."""
        with socket:
            async with trio.open_nursery() as nursery:
                while True:
                    try:
                        data, target, _, sender = await socket.recvmsg(DATAGRAM_BYTES, udp_reply_source.ANCILLARY_BYTES)
                    except OSError as error:
                        # An ICMP error for an earlier datagram, or a lack of memory; the socket remains usable.
                        log.info("mesh_datagram_failed", port=str(self._frontend), reason=str(error))
                        await trio.sleep(_RECEIVE_PAUSE_S)
                        continue
                    address = cast("tuple[str, int]", sender)
                    flow = address, udp_reply_source.make_reply_ancillary(target)
                    client = self._clients.get(flow)
                    if client is None:
                        if len(self._clients) >= MAX_CLIENTS:
                            continue
                        server = udp_reply_source.find_local_endpoint(socket.getsockname(), flow[1])
                        client = UdpClient(address, server, partial(_send_reply_to_client, socket, flow))
                        self._clients[flow] = client
                        nursery.start_soon(self._handle_flow, flow)
                    client.enqueue(data)

    async def _handle_flow(self, flow: _Flow) -> None:
        try:
            await self.forward(self._clients[flow])
        finally:
            del self._clients[flow]

    async def forward(self, client: UdpClient) -> None:
        """Forward one client's datagrams until it goes idle, switching backends if its backend leaves the route."""
        with catch_and_report(f"port {self._frontend}"):
            if self._admits is not None and not await self._admits("udp", client.address[:2], client.server):
                return
            while await self._relay_to_backend(client):
                await trio.lowlevel.checkpoint()

    async def _relay_to_backend(self, client: UdpClient) -> bool:
        """Serve one flow. Returns whether it ended because its backend has left."""
        balancer, client_ip = self._balancer, client.address[0]
        for backend in balancer.rank_backends(client_ip, trio.current_time(), local=self._dialer.node_id):
            if (target := self._aim(backend)) is None or not self._allows(client_ip, target):
                continue
            client.is_served = partial(balancer.has_backend, backend)
            try:
                with balancer.track_connection(backend):
                    async with self._dialer.dial_udp(target) as upstream:
                        balancer.record_success(backend, client_ip, trio.current_time())
                        await exchange(client, upstream, broken=CONNECTION_ERRORS, idle_s=self._idle_s)
                        return client.held is not None
            except DialFailed as error:
                balancer.record_failure(backend, trio.current_time())
                log.info("mesh_dial_failed", port=str(self._frontend), reason=str(error))
            except CONNECTION_ERRORS as error:
                # The client's next datagram opens another flow.
                log.info("mesh_flow_ended", port=str(self._frontend), reason=str(error))
                return False
        return False


async def _send_reply_to_client(socket: trio.socket.SocketType, flow: _Flow, data: bytes) -> None:
    address, source = flow
    await socket.sendmsg([data], source, 0, address)
