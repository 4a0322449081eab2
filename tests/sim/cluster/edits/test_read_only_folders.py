"""Tests that a folder that becomes read-only keeps the files that another copy of the project lacks."""

import pytest

from tests.sim.cluster.edits.projects import HOME
from tests.sim.cluster.edits.runner import open_site
from tests.sim.cluster.edits.test_released_mount_workflows import DATA, list_containers, perform_steps

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("machine", ["laptop", "git"])
def test_only_the_checkout_that_had_a_file_can_delete_it(machine: str) -> None:
    with open_site(nodes=1) as site:

        def list_own_files() -> set[str]:
            (container,) = list_containers(site, "a/db")
            return {path.name for path in site.machines.locate_mount(container, "/d").glob("own-*")}

        perform_steps(site, DATA)
        server, laptop = (site.machines.locate(each, HOME / "a/data") for each in ("server", "laptop"))
        for path in (
            server / "own-upload",
            server / "own-old",
            *(top / name for top in (server, laptop) for name in "xyz"),
        ):
            path.write_text(path.name)
        perform_steps(site, "deploy a server; toggle-ro a db /d; deploy a server")
        (server / "own-old").unlink()
        perform_steps(site, f"deploy a server; deploy a {machine}; touch a; deploy a {machine}")
        assert list_own_files() == {"own-upload"}
