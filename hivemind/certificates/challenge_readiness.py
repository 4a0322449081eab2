"""Waits until the nodes serve an ACME HTTP-01 challenge, since their proxies may still be starting."""

from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress

import httpx2
import trio

from consensus.model.node import NodeStatus
from consensus.store.state import State
from runtime.request_errors import REQUEST_ERRORS

ChallengeWaiter = Callable[[str, Mapping[str, str], int], Awaitable[None]]
"""A function that waits until the nodes serve a domain's HTTP-01 challenges, or until a timeout.

It takes the domain, the expected response for each token, and the HTTP port.
"""
_TIMEOUT_S = 10.0
_REQUEST_S = 2.0
_PAUSE_S = 0.25


def make_challenge_waiter(state: Callable[[], State]) -> ChallengeWaiter:
    """Return a function that waits for all ready nodes in `state` to serve the challenges.

    If a firewall blocks this node's requests to another node, the wait lasts for the whole timeout.
    """

    async def wait(domain: str, answers: Mapping[str, str], port: int) -> None:
        addresses = [node.facts.address for node in state().nodes.values() if node.status is NodeStatus.READY]
        with trio.move_on_after(_TIMEOUT_S):
            async with (
                httpx2.AsyncClient(trust_env=False, timeout=_REQUEST_S) as client,
                trio.open_nursery() as nursery,
            ):
                for address in addresses:
                    host = f"[{address}]" if ":" in address else address
                    for token, answer in answers.items():
                        url = f"http://{host}:{port}/.well-known/acme-challenge/{token}"
                        nursery.start_soon(_poll_until_served, client, url, domain, answer)

    return wait


async def _poll_until_served(client: httpx2.AsyncClient, url: str, domain: str, answer: str) -> None:
    """Poll `url` until it returns the expected `answer`."""
    while True:
        with suppress(*REQUEST_ERRORS):
            if (await client.get(url, headers={"Host": domain})).text == answer:
                return
        await trio.sleep(_PAUSE_S)
