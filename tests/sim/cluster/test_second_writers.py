"""Tests that no CLI entry point starts a second writer on a volume. `tests/sim/deploys` enumerates the edits."""

import json

import pytest
import trio

from tests.sim.cluster.test_backup_policy import Owner
from tests.support.simulated.pipelines import OPTIONS, serve_runs
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow


class Shop(Owner):
    """`writing` has the services whose containers write to the volume, each of which takes 3 s to stop."""

    def __init__(self, simulate, home):
        self.writing, self.overlaps, self.file = [], [], home / "compose.yaml"
        super().__init__(simulate(nodes=1, programs={"write": self._write}, options=OPTIONS), home)

    async def _write(self, process):
        names = [process.env["NAME"]] * ("/data" in process.volumes)
        self.overlaps += [(name, other) for name in names for other in self.writing]
        self.writing += names
        try:
            await trio.sleep_forever()
        finally:
            with trio.CancelScope(shield=True):
                await trio.sleep(3)
            for name in names:
                self.writing.remove(name)

    def edit(self, writer, **others):
        def describe(name, **more):
            return {
                "image": "box:local",
                "pull_policy": "never",
                "command": ["write"],
                "environment": {"NAME": name},
            } | more

        services = {name: describe(name, **more) for name, more in others.items()}
        services[writer] = describe(writer, volumes=["data:/data"])
        self.file.write_text(json.dumps({"name": "shop", "services": services, "volumes": {"data": {}}}))

    def up(self, *flags, fails=False):
        return self.run("stack", "deploy", "-f", self.file, *flags, fails=fails)

    def check(self, writer):
        assert (self.writing, self.overlaps) == ([writer], [])


def test_deploys_one_off_runs_restores_and_undos_never_start_a_second_writer(simulate, tmp_path):
    shop = Shop(simulate, tmp_path)
    shop.edit("db")
    shop.up()
    shop.init("--schedule", "off")
    shop.run("backup", "run", "shop")

    shop.edit("postgres", web={"depends_on": ["postgres"]})
    for words in (("stack", "deploy"), ("stack", "diff")):
        assert "delete db with --prune" in shop.run(*words, "-f", shop.file, fails=True)
    assert "would both write" in shop.run("compose", "-f", shop.file, "run", "web", "true", fails=True)
    shop.check("db")
    shop.edit("postgres", web={})
    shop.up("--prune")
    shop.check("postgres")

    shop.run("backup", "restore", "shop")
    shop.check("db")
    shop.run("backup", "undo", "shop")
    shop.check("postgres")

    # The former writer waits for its new dependency, which waits for the volume.
    shop.edit("web", postgres={"depends_on": ["web"]})
    assert "deploy postgres too" in shop.up("--only", "web", fails=True)
    shop.up()
    shop.check("web")
    shop.run("stack", "rollback", "shop")
    shop.check("postgres")


def test_catalog_installs_and_pushes_never_start_a_second_writer(simulate, tmp_path_factory):
    with serve_runs(tmp_path_factory.mktemp("git")) as (git, _):
        shop = Shop(simulate, tmp_path_factory.mktemp("home"))
        install = ("catalog", "install", shop.file, "--name", "shop", "--no-protect", "--yes")
        shop.edit("db")
        shop.run(*install)
        shop.edit("postgres")
        assert "`hivemind rm db -n shop`" in shop.run(*install, fails=True)
        shop.run("rm", "db", "-n", "shop")
        shop.run(*install)
        shop.check("postgres")
        shop.edit("pg")
        git.push("A rename", {"compose.yaml": shop.file.read_text()})
        shop.run("stack", "deploy", "shop", "--repository", git.url, "-d")
        # The child process starts in real time, while simulated minutes pass.
        wait_until(lambda: shop.writing == ["pg"], 30_000, "the push", poll_s=5)
        shop.check("pg")
