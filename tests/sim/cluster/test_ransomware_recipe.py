"""Tests the guide's ransomware protection recipe against MinIO, which has versioning and access policies."""

import os
import re
import shlex
import socket
import subprocess
import textwrap
import time
from datetime import UTC, datetime
from pathlib import Path

import pytest

from tests.hivemind.manual.parts import read_part
from tests.sim.cluster.test_append_only_backups import KEEP_ONE, run_offline
from tests.sim.cluster.test_backup_policy import Owner
from tests.support.waiting import wait_until

ROOT = Path(__file__).parents[3]
PROGRAMS = {
    name: Path(os.environ.get(f"HIVEMIND_TEST_{name.upper()}") or ROOT / f".venv-{name}/bin/{name}")
    for name in ("minio", "mc", "rclone")
}
SECRET = "secret-key"
pytestmark = [
    pytest.mark.soak,
    pytest.mark.skipif(not all(map(Path.exists, PROGRAMS.values())), reason="needs minio, mc and rclone"),
]


def read_block(language):
    recipe = read_part("backing-up").partition("## Protecting backups")[2]
    return textwrap.dedent(re.search(rf"```{language}\n(.*?) *```", recipe, re.DOTALL)[1])


class Minio:
    def __init__(self, home):
        with socket.create_server(("127.0.0.1", 0)) as free:
            self.address = f"127.0.0.1:{free.getsockname()[1]}"
        self.url = f"http://{self.address}"
        remote = {"TYPE": "s3", "PROVIDER": "Minio", "ENDPOINT": self.url, "ACCESS_KEY_ID": "admin"}
        self.environment = {
            "HOME": str(home),
            "PATH": os.defpath,
            "MINIO_ROOT_USER": "admin",
            "MINIO_ROOT_PASSWORD": SECRET,
            "MINIO_BROWSER": "off",
            "MINIO_UPDATE": "off",
            "MC_HOST_local": f"http://admin:{SECRET}@{self.address}",
            **{f"RCLONE_CONFIG_S3_{name}": value for name, value in (remote | {"SECRET_ACCESS_KEY": SECRET}).items()},
        }

    def run(self, program, *words):
        done = subprocess.run([PROGRAMS[program], *words], env=self.environment, capture_output=True, text=True)
        assert not done.returncode, done.stdout + done.stderr

    def open_client(self, key_id):
        import boto3

        login = {"aws_access_key_id": key_id, "aws_secret_access_key": SECRET}
        return boto3.client("s3", endpoint_url=self.url, region_name="us-east-1", **login)


@pytest.fixture
def minio(tmp_path):
    server = Minio(tmp_path)
    command = [PROGRAMS["minio"], "server", "--quiet", "--address", server.address, tmp_path / "minio"]
    with subprocess.Popen(command, env=server.environment) as process:
        try:
            wait_until(lambda: not server.run("mc", "mb", "local/backups"), 120, poll_s=0.5, errors=(AssertionError,))
            server.run("mc", "version", "enable", "local/backups")
            server.run("mc", "ilm", "rule", "add", "--noncurrent-expire-days", "30", "local/backups")
            (tmp_path / "policy.json").write_text(read_block("json"))
            server.run("mc", "admin", "policy", "create", "local", "append", tmp_path / "policy.json")
            server.run("mc", "admin", "user", "add", "local", "cluster", SECRET)
            server.run("mc", "admin", "policy", "attach", "local", "append", "--user", "cluster")
            yield server
        finally:
            process.kill()


def test_backups_are_recovered_after_the_clusters_key_has_overwritten_them_all(minio, simulate, tmp_path):
    def locate(prefix, key_id):
        place = [f"s3://backups/{prefix}", "--passphrase-file", tmp_path / "passphrase", "--s3-endpoint", minio.url]
        return [*place, "--s3-access-key-id", key_id, "--s3-secret-key-file", tmp_path / "key"]

    owner, client = Owner(simulate(nodes=1), tmp_path), minio.open_client("cluster")
    (tmp_path / "key").write_text(SECRET)
    owner.deploy("shop", uploads=1)
    output = owner.run("backup", "init", *locate("hivemind", "cluster"), *KEEP_ONE)
    assert all(text in output for text in ("the S3 key cannot delete", "the bucket is versioned"))
    for text in ("monday", "friday"):
        (owner.locate("uploads") / "logo").write_text(text)
        time.sleep(1)
        owner.run("backup", "run")
    assert "may not delete" in run_offline("prune", *locate("hivemind", "cluster"), fails=True)
    assert [len(each["deleted"]) for each in run_offline("prune", *locate("hivemind", "admin"), "-o", "json")] == [1]

    versions = minio.open_client("admin").list_object_versions(Bucket="backups")
    before = max(each["LastModified"] for each in (*versions["Versions"], *versions["DeleteMarkers"]))
    for refused in (
        lambda: client.delete_object(Bucket="backups", **{k: versions["Versions"][0][k] for k in ("Key", "VersionId")}),
        lambda: client.put_bucket_versioning(Bucket="backups", VersioningConfiguration={"Status": "Suspended"}),
        lambda: client.delete_bucket_lifecycle(Bucket="backups"),
    ):
        with pytest.raises(client.exceptions.ClientError, match="AccessDenied"):
            refused()
    for each in client.list_objects_v2(Bucket="backups")["Contents"]:
        client.put_object(Bucket="backups", Key=each["Key"], Body=b"overwritten")
    assert owner.get_status("shop")["status"] == "failed"

    at = datetime.fromtimestamp(before.timestamp() + 0.001, UTC).isoformat()
    minio.run(*shlex.split(read_block("sh").replace("2026-03-01T12:00:00Z", at)))
    run_offline("export", *locate("recovered", "admin"), "--verify")
    (owner.locate("uploads") / "logo").write_text("encrypted")
    owner.run("backup", "restore", "shop", "--from", *locate("recovered", "admin"), "--yes")
    assert "friday" in [path.read_text() for path in (tmp_path / "cluster").rglob("logo")]
