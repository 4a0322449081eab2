"""The daemon components for the reverse proxy, which serves the domains of apps and of the API."""

from collections.abc import Awaitable, Callable

import trio

from consensus.model.namespace import split
from consensus.replica.state_machine import StateMachine
from hivemind.node.components.certificates import CertificateComponents
from hivemind.node.core import NodeCore
from hivemind.node.secret_reader import SecretReader
from runtime.data_mounts.memory_folder import node_memory_folder
from runtime.network.dial import Dialer
from runtime.network.nft.compiler import find_local_overlay_config
from runtime.node.conditions import NodeConditions
from runtime.proxy.access_log import READ_REQUESTS, AccessLog
from runtime.proxy.drain import RequestDrain
from runtime.proxy.driver import DaemonServices, ProxyDriver
from runtime.proxy.durable_response_gate import DurableResponseGate
from runtime.proxy.prober import Prober
from runtime.proxy.route_monitor import RouteHealthMonitor
from runtime.proxy.sync import SYNC_PROXY
from runtime.supervision.supervisor import Component
from runtime.volumes.mirrors.barrier import ReplicationBarrier


class ProxyComponents:
    def __init__(
        self,
        core: NodeCore,
        fsm: StateMachine,
        certificates: CertificateComponents,
        secrets: SecretReader,
        conditions: NodeConditions,
        caught_up: Callable[[], Awaitable[None]],
        token_key: Callable[[], bytes],
    ) -> None:
        config, node_id = core.config, core.node_id

        def secret(namespace: str, reference: str) -> bytes:
            other, name = split(reference)
            return secrets.value(other or namespace, name)

        to_api, self.api_connections = trio.open_memory_channel[trio.SocketStream](0)
        requests = config.data_dir / "proxy" / "requests.log"
        self._barrier = ReplicationBarrier(core.fsm, core.nodes, caught_up)
        self.driver = ProxyDriver(
            node_id=node_id,
            fsm=fsm,
            dialer=Dialer(node_id, core.channel),
            folder=node_memory_folder(core.identity.cluster_id, f"proxy-{node_id}"),
            requests=requests,
            bind=config.bind,
            services=DaemonServices(
                api=certificates.answers_at,
                # HAProxy terminates TLS, so behind it the API could not verify client certificates.
                to_api=to_api.send if config.tls_client_ca is None else None,
                gate=DurableResponseGate(self._barrier.wait).serve,
                certificates=certificates.served,
                secret=secret,
                token_key=token_key,
            ),
            local_overlay=find_local_overlay_config,
            conditions=conditions,
            caught_up=caught_up,
        )

        prober = Prober("127.0.0.1" if config.bind in ("0.0.0.0", "::") else config.bind)
        self._observer = RouteHealthMonitor(node_id, core.fsm, core.proposer, self.driver, prober, caught_up)
        self._log = AccessLog(requests)
        core.nodes.serve(READ_REQUESTS, lambda query: trio.to_thread.run_sync(self._log.read, query))
        core.nodes.serve(SYNC_PROXY, lambda _: self.driver.sync())
        self.figures = self.driver.figures
        """Metrics of the requests to apps."""
        self.drain = RequestDrain(
            core.nodes, lambda: core.fsm.state, self.driver.find_replicas_with_requests, self.driver.may_route_to
        )

    def has_opened(self, port: int) -> bool:
        return port in self.driver.open_ports

    def list_components(self) -> list[Component]:
        return [
            Component("proxy", self.driver.run),
            Component("durable-responses", self._barrier.run),
            Component("access-log", self._log.run),
            Component("domain-observer", self._observer.run),
        ]

    async def remove(self) -> None:
        """Remove the proxy after this node has left the cluster."""
        await self.driver.remove()
