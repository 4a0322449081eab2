"""Tests that updating packet rules and DNS for a container start reads no more rows in a larger cluster."""

from msgspec.structs import replace

from consensus import commands as c
from consensus.model.overlay_network import OverlayMode
from runtime.network.dns.clients import ClientIdentifier
from runtime.network.nft.compiler import RulesetCompiler
from tests.consensus.making import Feed, facts
from tests.runtime.network.nft.overlay_state import serve
from tests.support.row_visits import count_visits, find_growth, grow


def test_rows_read_per_container_start_do_not_grow_with_the_app_count():
    feed, compiler, touched, counts = Feed(), RulesetCompiler("n1"), set(), []
    feed.fsm.add_app_change_listener(touched.update)
    about = replace(facts(1, engine="docker"), overlay=OverlayMode.VXLAN)
    feed.accepted(c.AddNode("n1", about), c.StartNode("n1", boot_id="b", facts=about))
    for number, numbers in enumerate((range(6), range(6, 60)), 2):
        grow(feed.fsm, numbers, nodes=["n1"])
        before = compiler.update(feed.state, touched, {})
        touched.clear()
        (task_id,) = serve(feed, f"new-{number}", {f"10.244.0.{number}": "n1"}, host_port=8080 + number)
        with count_visits() as visits:
            after = compiler.update(feed.state, touched, {})
            ClientIdentifier(feed.state).make_client_for_task(feed.state, feed.state.tasks[task_id])
        assert after.chains.keys() > before.chains.keys()
        counts.append(visits)
    assert not find_growth(*counts)
