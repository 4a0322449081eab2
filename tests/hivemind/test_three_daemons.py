"""Tests the core features on three real daemons.

It is outside `tests/integration` so that the default run includes it.
"""

from contextlib import aclosing

import trio

from tests.support.apps import Sleeper, containers, deploy, is_up
from tests.support.event_clients import websocket
from tests.support.leaders import followers, leader, wait_all_voting
from tests.support.waiting import wait_until


async def deploy_and_receive_event(cluster, app, *, at, subscriber):
    with trio.fail_after(90):
        async with websocket(cluster, subscriber.number) as events, aclosing(events):
            ids = await trio.to_thread.run_sync(deploy, cluster, at.number, app.body(3))
            async for _, kind, data in events:
                if kind == "container_started" and data["container_id"] in ids:
                    return


def test_three_daemons_join_deploy_stream_events_and_survive_a_leader_failure(cluster):
    three = cluster(nodes=3)
    wait_all_voting(three)
    web = Sleeper("web")
    first, second = followers(three)
    trio.run(lambda: deploy_and_receive_event(three, web, at=first, subscriber=second))
    assert len(web.processes()) == 3

    lost = leader(three)
    assert lost.name in {each["node_id"] for each in containers(three, first.number, "web")}
    lost.kill9()
    first, second = survivors = [node for node in three.nodes if node is not lost]
    assert leader(three, [first.number, second.number]) in survivors

    def count_on_survivors():
        return sum(is_up(each) and each["node_id"] != lost.name for each in containers(three, first.number, "web"))

    wait_until(lambda: count_on_survivors() == 3, 90, "three replicas on the remaining nodes", poll_s=0.2)
    trio.run(lambda: deploy_and_receive_event(three, Sleeper("later"), at=second, subscriber=first))
