"""Tests device discovery from CDI files, and device requests to Docker."""

import json

import pytest

from runtime.engine.docker.json_conversion import make_cdi_device_request
from runtime.engine.errors import InvalidSpec
from runtime.node.devices import map_cdi_names_to_devices, read_cdi_devices

NVIDIA = """
cdiVersion: 0.5.0
kind: nvidia.com/gpu
containerEdits: {deviceNodes: [{path: /dev/nvidiactl}]}
devices:
- {name: all, containerEdits: {deviceNodes: [{path: /dev/nvidia0}, {path: /dev/nvidia1}]}}
- {name: GPU-f00d, containerEdits: {deviceNodes: [{path: /dev/nvidia0}]}}
- {name: "0", containerEdits: {deviceNodes: [{path: /dev/nvidia0}]}}
- {name: "1:0", containerEdits: {deviceNodes: [{path: /dev/nvidia1}, {path: /dev/nvidia-caps/nvidia-cap3}]}}
- {name: "1:1", containerEdits: {deviceNodes: [{path: /dev/nvidia1}, {path: /dev/nvidia-caps/nvidia-cap4}]}}
"""


def test_each_device_counts_once_and_a_broken_file_hides_no_other(tmp_path):
    (tmp_path / "nvidia.yaml").write_text(NVIDIA)
    cards = [{"name": name, "containerEdits": {"env": [f"CARD={name}"]}} for name in "ab"]
    (tmp_path / "fpga.json").write_text(json.dumps({"cdiVersion": "0.6.0", "kind": "x.test/fpga", "devices": cards}))
    broken = {"a.yaml": "{", "b.json": "[]", "c.yaml": NVIDIA.replace("nvidia.com/gpu", "no kind"), "d.yaml": ""}
    for name, text in broken.items():
        (tmp_path / name).write_text(text)
    files, problems = read_cdi_devices([str(tmp_path), str(tmp_path / "missing")])
    assert [problem.partition(": ")[0] for problem in problems] == [str(tmp_path / name) for name in broken]
    offer = {
        name: [unit.partition("=")[2] for unit in units] for name, units in map_cdi_names_to_devices(files).items()
    }
    assert offer == {
        "x.test/fpga=a": ["a"],
        "x.test/fpga=b": ["b"],
        "nvidia.com/gpu=0": ["0"],
        "nvidia.com/gpu=GPU-f00d": ["0"],
        "nvidia.com/gpu=1:0": ["1:0"],
        "nvidia.com/gpu=1:1": ["1:1"],
        "nvidia.com/gpu=all": ["0", "1:0", "1:1"],
    }


def test_docker_without_cdi_gets_only_nvidia_gpus():
    request = make_cdi_device_request(["nvidia.com/gpu=1", "nvidia.com/gpu=GPU-f00d"], has_cdi=False)
    assert (request["Driver"], request["DeviceIDs"]) == ("nvidia", ["1", "GPU-f00d"])
    with pytest.raises(InvalidSpec, match="fpga=a needs CDI"):
        make_cdi_device_request(["x.test/fpga=a"], has_cdi=False)
