"""Tests the translation of GPU and CDI device requests in compose files."""

from pathlib import Path

import msgspec
import pytest

from api.formats.compose.loader.normalisation import normalise_compose_document
from api.formats.compose.loader.yaml_parsing import parse_documents
from api.formats.compose.model import ComposeProject
from api.formats.compose.project import translate_project


def translate(keys):
    (document,) = parse_documents(f"services: {{web: {{image: web, {keys}}}}}".encode())
    return translate_project(
        msgspec.convert(normalise_compose_document(document, Path("/p")), ComposeProject, strict=False), "shop"
    )


def make_reservation_yaml(request):
    return f"deploy: {{resources: {{reservations: {{devices: [{{{request}}}]}}}}}}"


@pytest.mark.parametrize(
    ("keys", "gpus", "vendor", "devices"),
    [
        ("gpus: all", "all", None, []),
        ("gpus: [{count: -1}]", "all", None, []),
        ("gpus: [{driver: amd, count: 2}]", 2, "amd.com", []),
        (make_reservation_yaml("capabilities: [gpu]"), "all", None, []),
        (make_reservation_yaml("driver: nvidia, count: 1, capabilities: [gpu, video]"), 1, "nvidia.com", []),
        (make_reservation_yaml("count: 0, capabilities: [gpu]"), None, None, []),
        (make_reservation_yaml("device_ids: [0, GPU-f00d], capabilities: [gpu]"), None, None, ["0", "GPU-f00d"]),
        (
            make_reservation_yaml("driver: cdi, device_ids: [nvidia.com/gpu=all], capabilities: [gpu]"),
            None,
            None,
            ["all"],
        ),
        ("devices: [nvidia.com/gpu=all, 'nvidia.com/gpu=1:0']", None, None, ["all", "1:0"]),
    ],
)
def test_gpu_and_device_requests_become_app_fields(keys, gpus, vendor, devices):
    result = translate(keys)
    assert not result.refusals
    app = result.apps["web"]
    assert (app.gpus, app.gpu_vendor, app.devices) == (gpus, vendor, [f"nvidia.com/gpu={each}" for each in devices])
    is_reserved = isinstance(gpus, int) or bool(set(devices) - {"all"})
    assert any("unlike under compose" in note.message for note in result.notes) == is_reserved


@pytest.mark.parametrize(
    ("keys", "refusal"),
    [
        (
            make_reservation_yaml("count: 1, device_ids: ['0']"),
            "devices[0]: expected `count` or `device_ids`, not both",
        ),
        (make_reservation_yaml("driver: other"), "expected the driver nvidia, amd or cdi"),
        (make_reservation_yaml("driver: cdi, device_ids: ['0']"), "expected `device_ids` such as nvidia.com/gpu=0"),
        (make_reservation_yaml("options: {virtualization: no}"), "`options` are not supported"),
        (make_reservation_yaml("cuont: 1"), "unknown field `cuont`"),
        (f"gpus: all, {make_reservation_yaml('count: 1')}", "expected one `count`"),
        ("gpus: [{device_ids: ['a b']}]", "expected a CDI name"),
    ],
)
def test_unsupported_device_requests_are_refused(keys, refusal):
    (note,) = translate(keys).refusals
    assert refusal in str(note)
