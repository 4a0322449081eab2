"""Tests large port ranges on Docker hosts, forwarded by the kernel."""

import pytest

from tests.e2e.lab_cluster import LabCluster
from tests.lab.lab import Lab
from tests.support.images import image_archive, image_config
from tests.support.port_ranges import PERL, RangeStack
from tests.support.program_images import program_layer
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.lab, pytest.mark.soak, pytest.mark.timeout(900)]

IMAGE = "perl:local"


@pytest.mark.parametrize(("protocol", "open_files"), [("udp", None), ("tcp", None), ("udp", 1024)])
def test_a_range_of_ten_thousand_ports_works(
    lab: Lab, clusters, tmp_path, figure, protocol: str, open_files: int | None
) -> None:
    """The range lies within the ephemeral ports, as those of TURN servers do."""
    clusters.stop()
    layer = program_layer([PERL])
    archive = tmp_path / "perl.tar"
    archive.write_bytes(image_archive(IMAGE, layer, image_config(layer, {"Cmd": ["/bin/sh"]})))
    lab.host(1).docker("load", "-i", str(archive))
    cluster = LabCluster(lab, data_dir=tmp_path / "cluster", options=["--lost-after", "60s"])
    if open_files is not None:
        figure(f"with a limit of {open_files} open files")
        for node in cluster.nodes:
            node.argv[:0] = ["prlimit", f"--nofile={open_files}"]
    with cluster:
        wait_until(
            lambda: {each["overlay_status"] for each in cluster.get(1, "/overlay")["nodes"]} == {"connected"},
            60,
            "a connected overlay",
        )
        try:
            RangeStack(cluster, tmp_path, protocol, 40_000, 10_001, IMAGE).live(figure)
        except BaseException:
            print(cluster.log_tails())
            raise
