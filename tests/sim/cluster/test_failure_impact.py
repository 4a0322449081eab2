"""Tests the predicted impact of a node failure against an actual node loss."""

import time

import pytest
import yaml

from tests.support.leaders import wait_all_voting
from tests.support.simulated.cluster import SimulatedCluster


def service(**keys):
    return {"image": "busybox:local", "pull_policy": "never", "command": ["sleep", "99999"], **keys}


@pytest.mark.slow
@pytest.mark.parametrize("nodes", [2, 3])
def test_the_predicted_failure_impact_matches_a_real_node_loss(tmp_path, nodes):
    with SimulatedCluster(nodes=nodes, data_dir=tmp_path / "cluster") as cluster:
        if nodes > 2:
            wait_all_voting(cluster)
        doomed = cluster.node(1).name

        def run(*words):
            done = cluster.cli(nodes, *words)
            assert done.returncode == 0, done.stdout + done.stderr
            return done.stdout

        for other in cluster.nodes[1:]:
            run("node", "drain", other.name)
        pinned = {"placement": {"constraints": [f"node.hostname=={doomed}"]}}
        services = {"api": service(), "db": service(volumes=["data:/data"]), "pinned": service(deploy=pinned)}
        services["everywhere"] = service(deploy={"mode": "global"})
        (file := tmp_path / "compose.yaml").write_text(yaml.safe_dump({"services": services, "volumes": {"data": {}}}))
        run("stack", "deploy", "-f", str(file), "shop")
        for other in cluster.nodes[1:]:
            run("node", "activate", other.name)
        time.sleep(10)

        with cluster.client(nodes) as client:
            of_stack, of_node = (
                client.get(f"/api/{each}/survival").json()["data"] for each in ("stacks/shop", f"nodes/{doomed}")
            )
            assert [each for each in of_stack["fates"] if each["node_id"] == doomed] == of_node["fates"]
            outcomes = {each["name"] or each["kind"]: each["outcome"] for each in of_node["fates"]}
            expected = {"data": "lost", "db": "waits", "pinned": "waits", "api": "moves", "everywhere": "survives"}
            assert outcomes == (expected if nodes > 2 else expected | {"api": "waits", "cluster": "waits"})
            assert all(each["remedy"] for each in of_node["fates"] if each["outcome"] in ("lost", "waits"))
            assert client.get("/api/stacks/shop").json()["data"]["protection"] == "none"
            assert "lost      volume shop/data: all its data is lost" in run("node", "survival", doomed)
            assert f"If {doomed} fails:" in run("stack", "survival", "shop")

            cluster.node(1).kill9()
            time.sleep(60)
            rows = client.get("/api/containers", params={"namespace": "shop"}).json()["data"]
            elsewhere = {each["app"] for each in rows["containers"] if each["node_id"] not in (doomed, None)}
            assert elsewhere == {name for name, outcome in outcomes.items() if outcome in ("moves", "survives")}
