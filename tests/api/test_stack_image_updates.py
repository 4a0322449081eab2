"""Tests `image_updates` in compose files and manifests."""

import msgspec
import pytest

from api.formats.compose.model import ComposeProject
from api.formats.compose.project import translate_project
from api.formats.kubernetes.manifests import translate_manifests
from consensus.model.image_update import ImageUpdates


def translate(top, **services):
    document = {name: {"image": "web:1", "x-hivemind": own} for name, own in services.items()}
    return translate_project(msgspec.convert({"services": document, "x-hivemind": top}, ComposeProject), "shop")


def test_a_service_setting_overrides_the_top_level_one():
    own = {"image_updates": {"mode": "auto", "interval": "5m"}}
    wanted = translate({"image_updates": "notify@1h", "copies": 2}, db={}, web=own, cache={"image_updates": "off"})
    assert {name: app.image_updates for name, app in wanted.apps.items()} == {
        "db": ImageUpdates(mode="notify", interval="1h"),
        "web": ImageUpdates(mode="auto", interval="5m"),
        "cache": None,
    }
    assert not wanted.refusals


@pytest.mark.parametrize("value", ["always", "auto@", "auto@1s", "auto@soon", True, ["auto"], {"every": "1h"}])
def test_an_invalid_setting_is_refused_by_field_name(value):
    for wanted in (translate({"image_updates": value}, web={}), translate({}, web={"image_updates": value})):
        assert ["image_updates" in str(refusal) for refusal in wanted.refusals] == [True]


def test_an_annotation_sets_image_updates_in_manifests():
    def translate_deployment(value):
        metadata = {"name": "web", "annotations": {"hivemind.image-updates": value}}
        spec = {"template": {"spec": {"containers": [{"name": "web", "image": "web:1"}]}}}
        document = {"apiVersion": "apps/v1", "kind": "Deployment", "metadata": metadata, "spec": spec}
        return translate_manifests([document], "shop")

    assert translate_deployment("auto@1h").apps["web"].image_updates == ImageUpdates(mode="auto", interval="1h")
    assert "image_updates.mode" in str(translate_deployment("always").refusals)
