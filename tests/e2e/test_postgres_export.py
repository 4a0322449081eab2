"""Tests that a plain PostgreSQL replays the WAL from `backup export`, with the manual's commands."""

import os
import re
import subprocess
import tempfile
import time
from pathlib import Path

import pytest

from tests.e2e.copied_databases import WAIT_S
from tests.e2e.managed_postgres import PASSPHRASE, open_postgres_site, start_postgres
from tests.hivemind.manual.followed import pages
from tests.support.cluster import PROGRAM
from tests.support.postgres_images import why_missing
from tests.support.waiting import wait_until

BIN = Path("/usr/lib/postgresql/15/bin")
pytestmark = [
    pytest.mark.lab,
    pytest.mark.btrfs,
    pytest.mark.soak,
    pytest.mark.skipif(why_missing(15) is not None, reason=why_missing(15) or ""),
    pytest.mark.timeout(900),
]


def test_the_exported_wal_has_the_commits_after_the_base_backup(tmp_path: Path) -> None:
    (target := tmp_path / "target").mkdir()
    with open_postgres_site(tmp_path / "site", 15) as site:
        database, _ = start_postgres(site, 15)
        database.wait_synchronous()
        database.schedule({"type": "directory", "path": str(target)})
        database.wait_archived(0)
        database.ask("CREATE TABLE orders AS SELECT generate_series(1, 1042) AS n")
        # The end of a range is rounded up to a second.
        database.wait_archived(time.time() + 1)

    # PostgreSQL does not run as root, and only root can enter pytest's directories.
    with tempfile.TemporaryDirectory() as scratch:
        (tmp_path / "passphrase").write_text(PASSPHRASE)
        export = [*PROGRAM, "backup", "export", target, "--point", "wal", "--to", f"{scratch}/export"]
        said = subprocess.run([*export, "--passphrase-file", tmp_path / "passphrase"], capture_output=True, text=True)
        found = re.search(r"PostgreSQL 15 is '(.+)', and the last timeline is (\d+)", said.stderr)
        assert found, said.stderr
        subprocess.run(["localedef", "-i", "en_US", "-f", "UTF-8", f"{scratch}/en_US.utf8"], check=True)
        subprocess.run(["chown", "-R", "nobody", scratch], check=True)
        (script,) = re.findall(r"```sh\n(cd .*?)\n```", pages(["backup-export"])[0].read_text(), re.DOTALL)
        script = re.sub("/?EXPORT", f"{scratch}/export", script.replace("volume/DATA_DIRECTORY", found[1]))
        script = script.replace("TIMELINE", found[2]).replace("postgres -D", f"exec {BIN}/postgres -D")
        script += f" -c listen_addresses= -c port=5432 -c unix_socket_directories={scratch}"
        query = "SELECT count(*) FROM orders WHERE NOT pg_is_in_recovery()"

        def has_rows() -> bool:
            assert server.poll() is None
            psql = [BIN / "psql", "-h", scratch, "-p", "5432", "-U", "postgres", "-w", "-Atc", query]
            return subprocess.run(psql, capture_output=True, text=True).stdout == "1042\n"

        with subprocess.Popen(
            ["sh", "-ec", script], user="nobody", cwd=scratch, env=os.environ | {"LOCPATH": scratch}
        ) as server:
            try:
                wait_until(has_rows, WAIT_S, "the rows", poll_s=0.3)
            finally:
                server.terminate()
