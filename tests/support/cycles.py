"""The everyday use of a cluster, in cycles that leave nothing behind. Each cycle has names of its own."""

from collections.abc import Awaitable, Callable, Iterable
from contextlib import AsyncExitStack, aclosing
from functools import partial
from typing import Any

import httpx2
import trio

from tests.support.cluster import Cluster
from tests.support.counted_daemon import ENDS_AT_ONCE
from tests.support.event_clients import sse, websocket

Cycle = Callable[[Cluster, httpx2.AsyncClient, int], Awaitable[None]]
_IMAGE = "busybox:local"
_TIMEOUT_S = 300.0
_MAX_PAUSE_S = 2.0


def run_cycles(cluster: Cluster, cycle: Cycle, numbers: Iterable[int], *, at_once: int) -> None:
    """Run the cycles with these numbers, through all nodes in turn, and wait until their containers are gone."""
    trio.run(_run_cycles, cluster, cycle, numbers, at_once)


async def _run_cycles(cluster: Cluster, cycle: Cycle, numbers: Iterable[int], at_once: int) -> None:
    waiting = iter(numbers)
    async with AsyncExitStack() as stack:
        clients = [
            await stack.enter_async_context(cluster.async_client(node.number, timeout_s=_TIMEOUT_S))
            for node in cluster.nodes
        ]

        async def work() -> None:
            for number in waiting:
                await cycle(cluster, clients[number % len(clients)], number)

        async def all_gone() -> bool:
            return not any([(await _call(client, "GET", "/containers"))["containers"] for client in clients])

        async with trio.open_nursery() as nursery:
            for _ in range(at_once):
                nursery.start_soon(work)
        await _until(all_gone, "all containers are gone")


async def app_cycle(cluster: Cluster, client: httpx2.AsyncClient, number: int) -> None:
    """An app with a secret is deployed, read, updated and deleted, while a WebSocket to each node follows it.

    A job runs besides, and in every second cycle a user logs in.
    """
    app, job, secret = f"app-{number}", f"job-{number}", f"secret-{number}"
    common = {"image": _IMAGE, "resolve_image": False, "stop_grace_period": "0s"}
    spec = {"name": app, "command": ["sleep", "3600"], "replicas": 1, "secrets": [{"name": secret}], **common}
    spec["ports"] = [{"container_port": 8000}]

    async def replicas() -> list[dict[str, Any]]:
        return list((await _call(client, "GET", f"/containers?app={app}"))["containers"])

    async def runs_without(old: str) -> str | None:
        found = await replicas()
        return (
            found[0]["id"] if [(each["status"], each["id"] != old) for each in found] == [("running", True)] else None
        )

    async def job_is_done() -> bool:
        return bool((await _call(client, "GET", f"/jobs/{job}/runs/{run_id}"))["status"] == "succeeded")

    async with trio.open_nursery() as followers:
        for node in cluster.nodes:
            await followers.start(_follow, cluster, node.number, app)
        await _call(client, "POST", "/security/secrets/create", {"name": secret, "value": f"value {number}"})
        await _call(client, "POST", "/deploy", spec)
        run_id = (await _call(client, "POST", "/jobs", {"name": job, "command": ENDS_AT_ONCE, **common}))["run_id"]
        first = await _until(lambda: runs_without(""), f"{app} runs")
        await _call(client, "GET", f"/apps/{app}")
        await _call(client, "GET", f"/containers/{first}/logs")
        await _call(client, "PUT", f"/apps/{app}", {**spec, "env": {"CYCLE": str(number)}})
        await _until(lambda: runs_without(first), f"{app} is updated")
        await _until(job_is_done, f"{job} is done")
        await _call(client, "DELETE", f"/jobs/{job}")
        await _call(client, "DELETE", f"/apps/{app}")
        await _until(partial(_is_deleted, client, f"/security/secrets/{secret}"), f"{secret} is deleted")
        followers.cancel_scope.cancel()
    if number % 2 == 0:
        login = await _call(client, "POST", "/auth/login", {"username": "admin", "password": cluster.admin_password})
        answer = await client.get("/api/apps", headers={"Authorization": f"Bearer {login['token']}"}, auth=None)
        assert answer.status_code == 200, answer.text


async def wide_cycle(cluster: Cluster, client: httpx2.AsyncClient, number: int) -> None:
    """As `app_cycle`, and then a new user deploys and deletes a stack with most kinds of objects."""
    await app_cycle(cluster, client, number)
    name = f"wide-{number}"
    login = {"username": name, "password": f"the password of {name}"}
    await _call(client, "POST", "/users", {**login, "role": "admin"})
    session = await _call(client, "POST", "/auth/login", login)
    async with cluster.async_client(1 + number % len(cluster.nodes), timeout_s=_TIMEOUT_S) as user:
        user.auth, user.headers["Authorization"] = None, f"Bearer {session['token']}"  # type: ignore[assignment]
        key = await _call(user, "POST", "/auth/api-keys", {"name": name})
        user.headers["Authorization"] = f"Bearer {key['key']}"
        async with sse(cluster, 1, resources=f"app/{name}/web"):
            await _deploy_and_delete_stack(user, name, port=21_000 + number)
        assert (await user.get(f"/api/apps/{name}")).status_code == 404
        assert (await user.get("/api/metrics")).status_code == 200
    await _call(client, "DELETE", f"/users/{session['user_id']}")


async def _deploy_and_delete_stack(client: httpx2.AsyncClient, name: str, *, port: int) -> None:
    service = {"image": _IMAGE, "stop_grace_period": "0s", "pull_policy": "never"}
    web = {
        **service,
        "entrypoint": ["sleep", "3600"],
        "ports": [{"target": 8000, "published": str(port)}],
        "healthcheck": {"test": ["CMD", "true"], "interval": "1s"},
        "volumes": [{"type": "volume", "source": name, "target": "/data"}],
        "configs": [{"source": name, "target": "/settings"}],
    }
    crashing = {**service, "entrypoint": ENDS_AT_ONCE, "restart": "always"}
    project = {
        "services": {"web": web, "crashing": crashing},
        "volumes": {name: {}},
        "configs": {name: {"content": name}},
    }

    async def running() -> str | None:
        found = (await _call(client, "GET", f"/containers?namespace={name}&health=healthy"))["containers"]
        return str(found[0]["id"]) if found else None

    await _call(client, "PUT", f"/stacks/{name}", {"compose": project})
    container = await _until(running, f"the stack {name} is healthy")
    await _call(client, "GET", f"/containers/{container}/stats")
    await _call(client, "DELETE", f"/stacks/{name}?volumes=true")
    await _until(partial(_is_deleted, client, f"/config-files/{name}?namespace={name}"), f"{name} is deleted")


async def _follow(cluster: Cluster, number: int, app: str, *, task_status: trio.TaskStatus[None]) -> None:
    async with websocket(cluster, number, resources=f"app/{app}") as events, aclosing(events):  # type: ignore[type-var]
        task_status.started()
        async for _ in events:
            pass


async def _call(client: httpx2.AsyncClient, method: str, path: str, body: object = None) -> Any:
    answer = await client.request(method, f"/api{path}", json=body)
    assert answer.status_code < 300, f"{method} {path}: {answer.text}"
    return answer.json()["data"]


async def _is_deleted(client: httpx2.AsyncClient, path: str) -> bool:
    """Try to delete an object; False while containers still use it."""
    answer = await client.delete(f"/api{path}")
    assert answer.status_code in (200, 409), answer.text
    return answer.status_code == 200


async def _until(predicate: Callable[[], Awaitable[Any]], what: str) -> Any:
    """The first true value of `predicate`. The pauses grow, since polls would be most of a busy daemon's work."""
    deadline_s, pause_s = trio.current_time() + _TIMEOUT_S, 0.2
    while not (value := await predicate()):
        assert trio.current_time() < deadline_s, f"timed out waiting until {what}"
        await trio.sleep(pause_s)
        pause_s = min(3 * pause_s, _MAX_PAUSE_S)
    return value
