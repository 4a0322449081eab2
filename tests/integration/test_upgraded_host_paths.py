"""Tests that a rolling upgrade from 0.8.0 records the node of each host path, reports split paths, and restarts
nothing.
"""

import pytest

from tests.support.released import RELEASES
from tests.support.upgraded_site import IDLE, open_released_site

pytestmark = pytest.mark.soak


def test_an_upgrade_records_the_node_of_each_host_path(tmp_path):
    media, split = tmp_path / "media", tmp_path / "split"
    media.mkdir()
    split.mkdir()
    with open_released_site(tmp_path, nodes=3, release=RELEASES[8]) as site:
        names = [node.name for node in site.cluster.nodes]

        def make_service(path, node=""):
            placement = {"deploy": {"placement": {"constraints": [f"node.hostname=={node}"]}}} if node else {}
            return IDLE | {"volumes": [f"{path}:/data"]} | placement

        services = {"web": make_service(media, names[2]), "a": make_service(split, names[0])}
        services["b"] = make_service(split, names[1])
        site.deploy("shop", {"services": services})
        before = site.list_containers()
        site.upgrade(3, 2, 1)
        assert f"web will use the path on {names[2]}, which has its files" in site.deploy("shop")
        assert not site.list_restarted(before)
        (alert,) = (each for each in site.ask("GET", "/alerts")["alerts"] if each["kind"] == "host-path-split")
        assert f"{split} is used on several nodes" in alert["message"]

        site.deploy("shop", {"services": services | {"web": make_service(media), "new": make_service(media)}})
        containers = site.ask("GET", "/containers?namespace=shop")["containers"]
        assert {each["node_id"] for each in containers if each["app"] in ("web", "new")} == {names[2]}
