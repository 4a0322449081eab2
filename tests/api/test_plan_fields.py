"""Tests the changed fields in the plan of a deploy."""

import json

from hypothesis import given
from hypothesis import strategies as st

from api.views.differences import diff_file_contents
from consensus.commands import AdvanceDeployment
from consensus.model.deployment import DeploymentAction

WEB = {"image": "nginx:1", "environment": {"A": "1", "GONE": "x"}, "x-hivemind": {"routes": ["shop.example.com=80"]}}


async def put(client, compose, **options):
    status, answer = await client.send("PUT", "/stacks/shop", {"compose": compose, **options})
    assert status == 200, answer
    return {
        f"{each['kind']} {each['name']}": {field["field"]: (field["old"], field["new"]) for field in each["fields"]}
        for each in answer["objects"]
    }


async def test_the_plan_lists_the_changed_and_the_reverted_fields(admin, world):
    await put(admin, {"services": {"web": WEB}})
    assert await put(admin, {"services": {"web": WEB}}, dry_run=True) == {"app web": {}}
    spec = (await admin.get("/apps/web/history?namespace=shop"))["revisions"][0]["spec"]
    added = {"domain": "www.shop.example.com", "port": 80}
    status, answer = await admin.send("PUT", "/apps/web?namespace=shop", {**spec, "routes": [added, *spec["routes"]]})
    assert status == 200, answer
    (newest, _) = (await admin.get("/apps/web/history?namespace=shop"))["revisions"]
    assert newest["summary"] == "changed routes[www.shop.example.com]"
    version = world.fsm.state.deployments[answer["deployment_id"]].version
    await world.propose(
        AdvanceDeployment(deployment_id=answer["deployment_id"], version=version, move=DeploymentAction.COMPLETE)
    )
    changed = {**WEB, "image": "nginx:2", "environment": {"A": "2"}, "scale": 2, "command": ["-v"]}
    assert (await put(admin, {"services": {"web": changed}}, dry_run=True))["app web"] == {
        "image": ("nginx:1", "nginx:2"),
        "env.A": ("1", "2"),
        "env.GONE": ("x", None),
        "args": (None, '["-v"]'),
        "replicas": ("1", "2"),
        "routes[www.shop.example.com]": (json.dumps(added, separators=(",", ":")), None),
    }


async def test_no_field_has_the_value_of_a_secret(admin):
    def make_project(password):
        web = {"image": "x", "secrets": [{"source": "pw"}], "configs": [{"source": "conf"}]}
        web |= {"environment": {"URL": f"db://me:{password}@db"}, "command": ["--password", password]}
        contents = {"secrets": {"pw": {"content": password}}, "configs": {"conf": {"content": f"a\npw={password}\n"}}}
        return {"services": {"web": web}, **contents}

    await put(admin, make_project('first"tiger'))
    plan = await put(admin, make_project('second"tiger'), dry_run=True)
    assert "tiger" not in str(plan)
    assert plan["secret pw"] == {"value": ("<hidden>", "<hidden>")}
    assert plan["config-file conf"] == {"line 2": ("pw=<hidden>", "pw=<hidden>")}
    assert plan["app web"]["secrets[pw]"] == ("version 1", "version 2")


_LINES = st.lists(st.sampled_from("abc"), max_size=8)


@given(_LINES, _LINES)
def test_the_changed_lines_turn_the_old_file_into_the_new_one(old, new):
    lines = list(old)
    for change in diff_file_contents("\n".join(old).encode(), "\n".join(new).encode()):
        start = int(change.field.removeprefix("line ")) - 1
        removed, added = ([] if text is None else text.split("\n") for text in (change.old, change.new))
        assert lines[start : start + len(removed)] == removed
        lines[start : start + len(removed)] = added
    assert lines == new


def test_binary_data_is_compared_by_size():
    (change,) = diff_file_contents(b"\xff\0", b"\xff\0\1")
    assert (change.field, change.old, change.new) == ("content", "2 bytes", "3 bytes")
