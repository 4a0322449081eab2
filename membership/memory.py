"""In-memory datagram and stream networks for testing `Membership` under trio's virtual clock."""

import heapq
from collections.abc import Awaitable, Callable

import trio

from membership.faults import Faults
from membership.member import Address

MAX_IN_FLIGHT = 10_000

type Serve = Callable[[str, str, bytes], Awaitable[bytes]]


class MemoryNetwork:
    """An in-process datagram network with fault injection by `Faults`."""

    def __init__(self, faults: Faults) -> None:
        self.faults = faults
        self._transports: dict[Address, MemoryTransport] = {}

    def attach(self, address: Address) -> MemoryTransport:
        """Return a new transport at this address, replacing any previous one."""
        transport = MemoryTransport(self, address)
        self._transports[address] = transport
        return transport

    def detach(self, address: Address) -> None:
        """Drop all packets to this address, as if the machine were off."""
        self._transports.pop(address, None)

    def deliver(self, datagram: bytes, source: Address, target: Address) -> None:
        """Deliver a datagram, subject to the network's faults."""
        transport = self._transports.get(target)
        if transport is not None:
            for delay_s in self.faults.fate(source, target):
                transport.arrive(datagram, source, trio.current_time() + delay_s)


class MemoryTransport:
    """A `PacketTransport` on a MemoryNetwork."""

    def __init__(self, network: MemoryNetwork, address: Address) -> None:
        self._network = network
        self._address = address
        self._in_flight: list[tuple[float, int, bytes, Address]] = []
        self._arrivals = 0
        self._arrived = trio.Event()

    async def send(self, datagram: bytes, target: Address) -> None:
        """See `PacketTransport`."""
        await trio.lowlevel.checkpoint()
        self._network.deliver(datagram, self._address, target)

    async def receive(self) -> tuple[bytes, Address]:
        """See `PacketTransport`."""
        while True:
            await trio.lowlevel.checkpoint()
            arrived = self.receive_nowait()
            if arrived is not None:
                return arrived
            due_s = self._in_flight[0][0] if self._in_flight else float("inf")
            self._arrived = trio.Event()
            with trio.move_on_at(due_s):
                await self._arrived.wait()

    def receive_nowait(self) -> tuple[bytes, Address] | None:
        """See `PacketTransport`."""
        if not self._in_flight or self._in_flight[0][0] > trio.current_time():
            return None
        _, _, datagram, source = heapq.heappop(self._in_flight)
        return datagram, source

    def arrive(self, datagram: bytes, source: Address, due_s: float) -> None:
        """Queue a datagram that can be received from `due_s` on. Drops it if the buffer is full."""
        if len(self._in_flight) < MAX_IN_FLIGHT:
            self._arrivals += 1
            heapq.heappush(self._in_flight, (due_s, self._arrivals, datagram, source))
            self._arrived.set()


class MemoryExchanges:
    """An in-process network for stream requests between members."""

    def __init__(self, faults: Faults) -> None:
        self.faults = faults
        self._servers: dict[str, tuple[Address, Serve]] = {}

    def serve(self, name: str, address: Address, serve: Serve) -> None:
        """Register `serve` as the handler of requests sent to the member `name`."""
        self._servers[name] = (address, serve)

    def stop(self, name: str) -> None:
        """Refuse further exchanges with the member."""
        self._servers.pop(name, None)

    def client(self, name: str, address: Address) -> MemoryExchange:
        """Return a `StreamExchange` that sends requests as the member `name`."""
        return MemoryExchange(self, name, address)

    async def ask(self, name: str, address: Address, target: str, kind: str, payload: bytes) -> bytes:
        """Send one request and return its response. Hangs if the link is cut in either direction."""
        if target not in self._servers:
            raise ConnectionRefusedError(f"member {target} does not run")
        there, serve = self._servers[target]
        if self.faults.is_cut(address, there) or self.faults.is_cut(there, address):
            await trio.sleep_forever()
        await trio.sleep(self.faults.delay_s())
        answer = await serve(name, kind, payload)
        await trio.sleep(self.faults.delay_s())
        return answer


class MemoryExchange:
    """A `StreamExchange` on a `MemoryExchanges` network."""

    def __init__(self, exchanges: MemoryExchanges, name: str, address: Address) -> None:
        self._exchanges = exchanges
        self._name = name
        self._address = address

    async def exchange(self, name: str, kind: str, payload: bytes, *, timeout_s: float) -> bytes:
        """See `StreamExchange`."""
        with trio.fail_after(timeout_s):
            return await self._exchanges.ask(self._name, self._address, name, kind, payload)
