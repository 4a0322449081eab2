"""Tests rollouts under constant requests, with the leader killed during a rollout, and with hooks."""

from functools import partial
from typing import Any
from urllib.parse import urlsplit

import pytest
import trio

from tests.support.apps import NOT_YET, delete, deploy
from tests.support.leaders import catch_up
from tests.support.rollouts import (
    HOST_PORT,
    kill_leaders,
    list_tags,
    make_app,
    publish_app,
    roll_out,
    start_rollout,
    wait_ended,
)
from tests.support.simulated.cluster import SimulatedCluster
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

ROLLOUTS = 4
KILLS = 2


def test_no_request_fails_during_repeated_rollouts(three: SimulatedCluster) -> None:
    results: list[str] = []

    async def request(url: str) -> None:
        """Use a new connection, because connections are balanced one by one."""
        try:
            with trio.fail_after(15):
                async with await trio.open_tcp_stream(urlsplit(url).hostname, HOST_PORT) as stream:
                    await stream.send_all(b"GET / HTTP/1.0\r\n\r\n")
                    results.append((await stream.receive_some()).decode().partition(" -")[0])
        except (OSError, trio.BrokenResourceError, trio.TooSlowError) as error:
            results.append(f"{url}: {error!r}")

    with three.loop.repeat([partial(request, url) for url in publish_app(three, "steady")], pause_s=0.05):
        roll_out(three, "steady", ROLLOUTS)
    delete(three, 1, "steady")
    assert set(results) == {"HTTP/1.1 200"}
    assert len(results) > 10 * ROLLOUTS


def test_a_rollout_ends_although_the_leader_is_killed_at_any_step(three: SimulatedCluster) -> None:
    assert set(kill_leaders(three, KILLS)) <= {"completed", "rolled_back"}


def test_hooks_run_once_and_their_output_is_kept(three: SimulatedCluster) -> None:
    deploy(three, 1, make_app("hooked"))

    def change(tag: str, **hooks: Any) -> dict[str, Any]:
        strategy = {"type": "rolling-update", "monitor": "100ms", "hooks": hooks}
        deployment_id = start_rollout(three, 2, "hooked", tag, strategy)
        wait_ended(three, 3, deployment_id)
        catch_up(three)
        with three.client(3) as client:
            found: dict[str, Any] = client.get(f"/api/deployments/{deployment_id}").json()["data"]
        return found

    done = change("good", pre={"command": "echo migrating $TAG"}, post={"command": ["echo", "done"]})
    assert done["status"] == "completed"
    assert [(hook["name"], hook["status"]) for hook in done["hooks"]] == [("pre", "succeeded"), ("post", "succeeded")]
    wait_until(lambda: list_tags(three, 1, "hooked") == {"good"}, 30, "the old replicas have ended", errors=NOT_YET)
    with three.client(1) as client:
        logs = client.get(f"/api/containers/{done['hooks'][0]['containers'][0]}/logs").json()["data"]["logs"]
    assert "migrating good" in logs
    failed = change("bad", pre={"command": "echo no way; exit 7"}, rollback={"command": "echo back"})
    assert (failed["status"], failed["message"]) == ("rolled_back", "the pre hook failed: exited with code 7")
    assert [hook["status"] for hook in failed["hooks"]] == ["failed", "succeeded"]
    assert list_tags(three, 1, "hooked") == {"good"}

    def alerts() -> set[str]:
        with three.client(1) as client:
            return {alert["id"] for alert in client.get("/api/alerts").json()["data"]["alerts"]}

    wait_until(lambda: alerts() == {"rollout-failed.hooked"}, 30, lambda: f"the alert; {alerts()}", errors=NOT_YET)
    delete(three, 1, "hooked")
