"""Tests connections to container ports, as used by `hivemind port-forward`."""

from typing import Any

import pytest
import trio

from runtime.container_access import ContainerGone
from runtime.container_gateway.ports import connect_to_container_port
from runtime.engine.base import ContainerPort


@pytest.mark.parametrize("address", ["0.0.0.0", "127.0.0.1"])
async def test_any_port_of_a_container_is_reached(bench: Any, address: str) -> None:
    """Docker's containers have a network of their own, where a port may be open on the loopback address only."""
    own_network = bench.engine.name == "docker"
    if own_network:
        spec = bench.spec(f"exec busybox httpd -f -p {address}:80")
    else:
        spec = bench.spec(image="hivemind/whoami", args=None, ports=(ContainerPort(container_port=80),))
    engine_id = await bench.engine.create(spec)
    await bench.engine.start(engine_id)
    state, output = await bench.engine.inspect(engine_id), b""
    with trio.fail_after(60):
        while not output:
            try:
                async with connect_to_container_port(state, "web.1", 80, own_network=own_network) as stream:
                    await stream.send(b"GET / HTTP/1.0\r\n\r\n")
                    output = (await stream.receive())[1]
            except ContainerGone:
                await trio.sleep(0.05)
    assert output.startswith(b"HTTP/1.")
    with pytest.raises(ContainerGone, match=r"does not listen on port 81|its ports are: 80"):
        async with connect_to_container_port(state, "web.1", 81, own_network=own_network):
            pass
