"""Tests the first three guides and the backup guides on fresh machines with systemd, Docker and default settings.

The machines reach no other network. So they find Python and the libraries in a folder and the images in their engines,
and the domains end with `.test`, for which the cluster signs the certificates itself.
"""

import os
import subprocess
from contextlib import contextmanager

import pytest

from runtime.engine.cgroups import Cgroups
from runtime.volumes.pool import loop_device
from tests.e2e.installed import read_daemon_python
from tests.e2e.installing import ROOT, pinned
from tests.e2e.machine_reader import MachineReader
from tests.hivemind.manual.followed import pages
from tests.hivemind.manual.shell import blocks
from tests.lab.commands import LabError
from tests.lab.debian import DebianLab, why_no_debian
from tests.lab.platforms import install_newest, list_newest_folders
from tests.support import postgres_images
from tests.support.garage import serve_garage, why_no_garage
from tests.support.history import require_commit
from tests.support.images import BUSYBOX_IMAGE, busybox_archive
from tests.support.program_images import NGINX_IMAGE, nginx_archive
from tests.support.waiting import wait_until
from tests.support.wheels import collect_downloads, format_offline_variables

pytestmark = [pytest.mark.lab, pytest.mark.btrfs, pytest.mark.soak, pytest.mark.timeout(1800)]
(FIRST_SITE,), (MOVE_IN,), (THREE,) = pages(["first-site"]), pages(["move-in"]), pages(["three-machines"])
BACKING_UP, RECOVERY = pages(("backing-up", "disaster-recovery"))
MAJOR = 15
OLD_PROXY = """
defaults
  mode http
  timeout connect 5s
  timeout client 30s
  timeout server 30s
listen blog
  bind :80
  server blog 127.0.0.1:8080
"""


@pytest.fixture(scope="module")
def shared(tmp_path_factory):
    """A folder for all machines, with the repository, the wheels and the images."""
    if reason := why_no_debian() or postgres_images.why_missing(MAJOR):
        pytest.skip(reason)
    folder = tmp_path_factory.mktemp("shared")
    require_commit("HEAD")
    subprocess.run(["git", "clone", "--quiet", "--depth", "1", f"file://{ROOT}", folder / "repository"], check=True)
    collect_downloads(folder / "wheels")
    for number, archive in enumerate((nginx_archive(), postgres_images.make_archive(MAJOR), busybox_archive())):
        (folder / f"image-{number}.tar").write_bytes(archive)
    return folder


@contextmanager
def open_machines(count, shared, *other_folders):
    with DebianLab(count, shared=[shared, *other_folders]) as lab:
        for machine in lab.machines:
            add_loop_devices(machine)
            machine.shell("echo 127.0.0.1 shop.test blog.test >>/etc/hosts")
            machine.shell("echo 'Acquire::Retries 0;' >/etc/apt/apt.conf.d/retries")
        words = {
            "REPOSITORY": str(shared / "repository"),
            "hivemind/scripts/install": f"{format_offline_variables(shared / 'wheels')} hivemind/scripts/install",
            "hivemind login": "hivemind login --password $(cat /root/password)",
            "| grep password": "| grep password | awk 'END { print $NF }' | tee /root/password",
            "nginx:1.30": NGINX_IMAGE,
            "postgres:17": postgres_images.name_image(MAJOR),
            "db    17": f"db {MAJOR}",
            "busybox:1.37": BUSYBOX_IMAGE,
            ".example.com": ".test",
            "curl https:": "curl -fsS --cacert <(hivemind admin ca) https:",
            "curl http:": "curl -fsS http:",
        }
        yield lab, MachineReader(lab, words)


def add_loop_devices(machine):
    """A real machine's kernel does that at each boot."""
    number = loop_device.CONTROL.stat().st_rdev
    machine.shell(f"mknod {loop_device.CONTROL} c {os.major(number)} {os.minor(number)}")


def load_images(machine, shared):
    machine.shell(f"for image in {shared}/image-*.tar; do docker load -q -i $image; done")


def test_a_site_grows_from_one_server_to_three_and_survives_a_power_cut(shared):
    with open_machines(3, shared) as (lab, reader):
        first, *others = lab.machines
        reader.follow(FIRST_SITE, end="## Write the compose")
        load_images(first, shared)
        reader.follow(FIRST_SITE, "## Write the compose", "## Clean up")

        reader.words |= {**pinned(first), "hm1.l3jv…": first.shell("hivemind cluster token")}
        for machine in others:
            machine.copy(first.root / "root/password", "/root")
        reader.follow(THREE, end="## Replicate the site")
        for machine in others:
            load_images(machine, shared)
        reader.follow(THREE, "## Replicate the site", "**Cut the power")
        lab.power_off(first)
        reader.follow(THREE, "**Cut the power", "## Restart the failed")
        lab.power_on(first)
        add_loop_devices(first)
        reader.follow(THREE, "## Restart the failed")
        reader.follow(FIRST_SITE, "## Clean up")


def test_the_quick_start_works_with_the_programs_of_the_newest_servers(shared):
    with open_machines(1, shared, *list_newest_folders()) as (lab, reader):
        install_newest(machine := lab.machine(1))
        reader.follow(FIRST_SITE, end="## Write the compose")
        load_images(machine, shared)
        reader.follow(FIRST_SITE, "## Write the compose", "## Clean up")
        assert "Python 3.14" in machine.shell("python3 --version")
        assert read_daemon_python(machine) == "3.15"
        assert "HAProxy version 3.2" in machine.shell("/proc/$(pgrep -nx haproxy)/exe -v")
        assert "uutils" in machine.shell("install --version")
        assert "io.containerd.snapshotter" in machine.shell("docker info")
        reader.follow(FIRST_SITE, "## Clean up")


def test_a_site_on_a_server_with_1_gb_is_backed_up_and_restored_on_an_empty_one(shared, tmp_path):
    if reason := why_no_garage():
        pytest.skip(reason)
    restore = next(block.text for block in blocks(RECOVERY) if "--restore" in block.text)
    read_order = "hivemind exec db -n shop -- psql -U postgres -Atc 'SELECT number FROM orders'"
    with open_machines(2, shared) as (lab, reader), serve_garage(tmp_path, lab.place.observer) as garage:
        old, new = lab.machines
        for machine in lab.machines:
            Cgroups().write_limit("memory", f"{lab.place.prefix}/{machine.name}", 1000 << 20)
        reader.words |= {
            "https://s3.example.com": garage.url,
            "--s3-access-key-id ID": f"--s3-access-key-id {garage.key_id}",
            "s3://backups/prod": "s3://backups/hivemind",
            "./scripts/install": f"{format_offline_variables(shared / 'wheels')} ./scripts/install",
        }
        keys = f"echo {garage.secret} >key.txt && echo correct horse battery staple >passphrase.txt"

        reader.follow(FIRST_SITE, end="## Write the compose")
        load_images(old, shared)
        reader.follow(FIRST_SITE, "## Write the compose", "## Clean up")
        reader.run(1, keys)
        reader.follow(BACKING_UP, end="## Point-in-time recovery")
        assert old.shell(read_order) == "1042"
        assert "out-of-memory" not in old.shell("hivemind alert ls -o json")
        new.copy(old.root / "root/password", "/root")
        lab.power_off(old)

        new.shell("apt-get install -y --no-install-recommends docker.io git")
        load_images(new, shared)
        print(reader.run(2, f"git clone REPOSITORY hivemind && cd hivemind && {keys} && {restore.strip()}"))
        reader.run(2, "hivemind login")
        assert new.shell(read_order) == "1042"
        visit = "curl https://shop.example.com/"
        assert wait_until(lambda: reader.run(2, visit), 120, errors=(LabError,), poll_s=1).strip() == "<h1>Open</h1>"
        assert "out-of-memory" not in new.shell("hivemind alert ls -o json")


def test_a_project_is_adopted_alongside_an_old_proxy_and_reverted(shared):
    """HAProxy's own service is the old proxy, since the machines have no package of nginx."""
    compose = os.environ.get("HIVEMIND_TEST_COMPOSE") or pytest.skip("Docker Compose is missing")
    old_file = next(block.text for block in blocks(MOVE_IN) if block.language == "yaml")
    with open_machines(1, shared) as (lab, reader):
        machine = lab.machine(1)
        reader.words["--now nginx"] = "--now haproxy"

        def read_rows(prefix):
            command = f"{prefix} psql -h 127.0.0.1 -U postgres -At -c 'SELECT n FROM posts ORDER BY n'"
            return wait_until(lambda: machine.shell(f"cd blog && {command}"), 60, errors=(LabError,)).split()

        machine.shell("apt-get install -y --no-install-recommends docker.io haproxy && mkdir -p .docker/cli-plugins")
        machine.copy(compose, "/root/.docker/cli-plugins")
        (machine.root / "etc/haproxy/haproxy.cfg").write_text(OLD_PROXY)
        load_images(machine, shared)
        reader.run(1, "systemctl restart haproxy && mkdir -p blog/uploads && cd blog && echo Hello >uploads/hello.txt")
        reader.save("compose.yaml", old_file)
        old_psql, new_psql = (
            "docker compose exec -T -e PGPASSWORD=change-me db",
            "hivemind exec db -n blog -- env PGPASSWORD=change-me",
        )
        reader.run(1, "docker compose up -d && docker run -d --name other busybox:1.37 sleep 3600 && cd ..")
        create = f"cd blog && {old_psql} psql -h 127.0.0.1 -U postgres -c 'CREATE TABLE posts AS SELECT 1 AS n'"
        wait_until(lambda: machine.shell(create, check=False), 60, "the old database", poll_s=0.5)
        started = machine.shell("docker inspect -f '{{.State.StartedAt}} {{.State.Running}}' other")

        reader.follow(FIRST_SITE, end="## Write the compose")
        assert machine.shell("curl -fsS http://blog.test/hello.txt") == "Hello"
        reader.follow(MOVE_IN, "## Install alongside", "## Projects that share a network")
        assert read_rows(new_psql) == ["1"]
        reader.run(1, f"{new_psql} psql -U postgres -c 'INSERT INTO posts VALUES (2)'")
        reader.run(1, "hivemind exec web -n blog -- sh -c 'echo New >/usr/share/nginx/html/new.txt'")

        reader.follow(MOVE_IN, "## Migrating back", "Restore your old")
        reader.save("compose.yaml", old_file)
        reader.follow(MOVE_IN, "Restore your old")
        reader.run(1, "cd ../hivemind && ./scripts/install --uninstall")
        assert read_rows(old_psql) == ["1", "2"]
        assert machine.shell("curl -fsS http://blog.test/new.txt") == "New"
        assert machine.shell("docker inspect -f '{{.State.StartedAt}} {{.State.Running}}' other") == started
