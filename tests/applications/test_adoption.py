"""Tests that applications move from docker compose into stacks during writes, and keep the data through a reboot."""

import json
import os
from contextlib import ExitStack
from unittest.mock import patch

import pytest

from tests.applications.gitea import Gitea
from tests.applications.ntfy import Ntfy
from tests.applications.platforms import Compose, convert_template, open_platform
from tests.applications.visitor import WAIT_S
from tests.applications.wordpress import WordPress
from tests.e2e.lab_cluster import LabCluster
from tests.support import traefik
from tests.support.cluster import NO_WATCH

pytestmark = [pytest.mark.lab, pytest.mark.soak]

PORTS = {Gitea: 8081, WordPress: 8082, Ntfy: 8083}
# So that all three kinds of mounts occur. WordPress's image declares its folder as a VOLUME.
MOUNTS = {WordPress: [], Ntfy: ["users:/var/lib/ntfy/", "./cache:/var/cache/ntfy"]}


class SharedServer(Compose):
    """As in the migration guide: a daemon beside the projects, whose ports the server's own proxy serves."""

    cluster = None

    def start(self):
        super().start()
        self._resources.enter_context(patch.dict(NO_WATCH, clear=True))
        self.cluster = LabCluster(self.lab, data_dir=self.folder / "cluster", timeout_s=WAIT_S)
        with self.trust_registry():
            self._resources.enter_context(self.cluster)

    def adopt(self, name):
        file = self.folder / name / "compose.yaml"
        done = self.cluster.cli(1, "stack", "deploy", "--adopt", "--file", str(file), timeout_s=3 * WAIT_S)
        print(done.stderr)
        assert done.returncode == 0

    def _deploy(self, kind):
        convert_template(self.find_template(kind.name), f"{kind.name}.example.com")
        file = self.folder / kind.name / "compose.yaml"
        project = json.loads(file.read_text())
        web = project["services"]["web"]
        web["ports"] = [*web.get("ports", ()), f"127.0.0.1:{PORTS[kind]}:{kind.port}"]
        web["volumes"] = MOUNTS.get(kind, web["volumes"])
        for service in project["services"].values():
            service["restart"] = "always"
        file.write_text(json.dumps(project))
        self._up(kind.name)
        return {}

    def _shut_down(self, host):
        assert self.cluster.node(1).sigterm() == 0
        host.stop_engine()

    def _boot(self, host):
        settings = json.loads((self.folder / "tls.yaml").read_text())
        routers = {
            each.name: {"rule": f"Host(`{each.name}.example.com`)", "service": each.name, "tls": {}} for each in PORTS
        }
        services = {
            kind.name: {"loadBalancer": {"servers": [{"url": f"http://127.0.0.1:{port}"}]}}
            for kind, port in PORTS.items()
        }
        file = self.folder / "proxy.yaml"
        file.write_text(json.dumps(settings | {"http": {"routers": routers, "services": services}}))
        host.start_engine()
        options = ("--global.checkNewVersion=false", "--entryPoints.https.address=:443")
        host.popen([os.environ[traefik.VARIABLE], *options, f"--providers.file.filename={file}"])
        if self.cluster is not None:
            self.cluster.node(1).start()


def test_three_applications_are_adopted_under_writes_and_survive_a_reboot(tmp_path):
    with open_platform(SharedServer, tmp_path) as server:
        host, applications = server.lab.host(1), [server.install(kind) for kind in PORTS]
        git, blog, _ = applications
        git.set_up()
        blog.run_installer()
        for application in applications:
            application.run_journey()
        old = host.docker("ps", "-q").split()

        with ExitStack() as writers:
            failures = [writers.enter_context(each.keep_writing()) for each in applications]
            for application in applications:
                server.adopt(application.name)
        print(f"writes that failed during the adoptions: {list(map(len, failures))}")
        for application in applications:
            application.run_journey()
            application.check_data()

        server.reboot()
        for application in applications:
            application.wait_until_served()
            application.run_journey()
            application.check_data()
        states = host.docker("inspect", "-f", "{{.State.Status}} {{.HostConfig.RestartPolicy.Name}}", *old)
        assert states.strip().splitlines() == ["exited no"] * 5
        print(f"acknowledged writes, all intact: {[len(each.acknowledged) for each in applications]}")
