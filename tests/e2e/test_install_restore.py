"""Tests that the install script restores a lost server on machines with a real systemd."""

import shutil

import pytest

from tests.e2e.installed import PASSWORD, install, pack_checkout
from tests.lab.debian import DebianLab, why_no_debian
from tests.support.images import write_busybox_archive

pytestmark = [pytest.mark.lab, pytest.mark.soak, pytest.mark.timeout(1800)]

COMPOSE = """
services:
  web:
    build: .
    command: [httpd, -f, -p, "8080", -h, /data]
    stop_grace_period: 1s
    ports: ["8088:8080"]
    volumes: ["data:/data", "./conf:/conf:ro"]
    secrets: [key]
volumes: {data: {}}
secrets: {key: {file: key.txt}}
"""
RESTORE = """--restore /backups --passphrase-file "ann's passphrase" """
READ = "hivemind exec web -n shop cat /data/index.html /built /conf/site /run/secrets/key"


def test_a_rehearsal_on_an_empty_server_and_a_restore_after_a_plain_install_work(tmp_path):
    if (reason := why_no_debian()) is not None:
        pytest.skip(reason)
    program, busybox = pack_checkout(tmp_path), write_busybox_archive(tmp_path)
    with DebianLab(3) as lab:
        old, spare, new = lab.machines
        for machine in lab.machines:
            (machine.root / "root/ann's passphrase").write_text("correct horse battery\r\n")
        (old.root / "root/config.yaml").write_text(f"runtime: docker\ntls: required\nadmin_password: {PASSWORD}\n")
        install(old, program, "--config config.yaml")
        old.copy(busybox, "/root")
        files = {"compose.yaml": COMPOSE, "key.txt": "secret\n", "conf/site": "folder\n"}
        (old.root / "root/shop/conf").mkdir(parents=True)
        for name, text in (files | {"Dockerfile": "FROM busybox:local\nRUN echo image >/built\n"}).items():
            (old.root / "root/shop" / name).write_text(text)
        old.shell(f"docker load -i {busybox.name} && hivemind login --password '{PASSWORD}' && hivemind wait --nodes 1")
        old.shell("cd shop && hivemind stack deploy && hivemind exec web -n shop sh -c 'echo data >/data/index.html'")
        old.shell("""mkdir /backups && hivemind backup init /backups --passphrase-file "ann's passphrase" """)
        old.shell("hivemind backup run")
        for machine in (spare, new):
            shutil.copytree(old.root / "backups", machine.root / "backups")

        daemon = old.shell("systemctl show -p MainPID hivemind")
        assert "in use" in install(old, program, RESTORE, check=False)
        assert old.shell("systemctl show -p MainPID hivemind") == daemon

        def check(machine):
            """Return what the app gets from the old server."""
            machine.shell(f"hivemind login --password '{PASSWORD}'")
            assert machine.shell(READ).split() == ["data", "image", "folder", "secret"]
            assert old.shell(f"curl -fsS -m 10 http://{machine.address}:8088") == "data"
            assert "refuses plain HTTP" in old.shell(f"curl -sS http://{machine.address}:4483/api/health")
            fetch = f"timeout 3 wget -qO- http://{old.address}:8088 || echo blocked"
            return machine.shell(f"hivemind exec web -n shop sh -c '{fetch}'")

        print(output := install(spare, program, f"{RESTORE} --rehearsal"))
        assert "The test restore succeeded" in output
        assert check(spare) == "blocked"
        lab.power_off(spare)

        install(new, program, "--found")
        print(output := install(new, program, RESTORE))
        assert "The cluster is restored" in output
        assert check(new) == "data"
        new.shell("hivemind backup run")
