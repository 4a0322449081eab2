"""A real S3 server, Garage, with one node and the bucket `backups`.

with serve_garage(tmp_path) as garage:
    garage.open_client().list_objects_v2(Bucket="backups")
"""

import os
import secrets
import signal
import socket
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from tests.support.waiting import wait_until

BUCKET = "backups"
_CONFIG = """
metadata_dir = "{folder}/meta"
data_dir = "{folder}/data"
db_engine = "sqlite"
replication_factor = 1
rpc_bind_addr = "127.0.0.1:{rpc_port}"
rpc_public_addr = "127.0.0.1:{rpc_port}"
rpc_secret = "{secret}"
[s3_api]
s3_region = "us-east-1"
api_bind_addr = "{address}:{port}"
"""


def find_garage() -> Path:
    return Path(os.environ.get("HIVEMIND_TEST_GARAGE") or Path(__file__).parents[2] / ".venv-garage/bin/garage")


def why_no_garage() -> str | None:
    command = "micromamba create --prefix .venv-garage --channel conda-forge garage"
    return None if find_garage().exists() else f"Garage is not installed ({command})"


@dataclass(frozen=True)
class Garage:
    url: str
    key_id: str
    secret: str
    process: subprocess.Popen[bytes]

    def open_client(self) -> Any:
        import boto3
        from botocore.config import Config

        login = {"aws_access_key_id": self.key_id, "aws_secret_access_key": self.secret}
        config = Config(request_checksum_calculation="when_required", response_checksum_validation="when_required")
        return boto3.client("s3", endpoint_url=self.url, region_name="us-east-1", config=config, **login)

    @contextmanager
    def suspended(self) -> Iterator[None]:
        """The kernel still accepts connections, and no request gets a response."""
        self.process.send_signal(signal.SIGSTOP)
        try:
            yield
        finally:
            self.process.send_signal(signal.SIGCONT)


@contextmanager
def serve_garage(folder: Path, address: str = "127.0.0.1") -> Iterator[Garage]:
    """`address` is one of this machine. A `folder` that was served before keeps its objects."""
    is_new = not (folder / "meta").exists()
    with ExitStack() as stack:
        sockets = [stack.enter_context(socket.create_server((each, 0))) for each in (address, "127.0.0.1")]
        port, rpc_port = (each.getsockname()[1] for each in sockets)
    folder.mkdir(parents=True, exist_ok=True)
    config = folder / "garage.toml"
    config.write_text(
        _CONFIG.format(folder=folder, address=address, port=port, rpc_port=rpc_port, secret=secrets.token_hex(32))
    )
    program, environment = [str(find_garage()), "-c", str(config)], {**os.environ, "RUST_LOG": "warn"}

    def run(*words: str) -> str:
        return subprocess.run([*program, *words], env=environment, check=True, capture_output=True, text=True).stdout

    with (
        (folder / "log").open("wb") as log,
        subprocess.Popen([*program, "server"], env=environment, stderr=log) as server,
    ):
        try:
            wait_until(lambda: run("status"), 60, "Garage", poll_s=0.2, errors=(subprocess.CalledProcessError,))
            if is_new:
                run("layout", "assign", "-z", "lab", "-c", "1G", run("node", "id", "-q").partition("@")[0])
                run("layout", "apply", "--version", "1")
                run("bucket", "create", BUCKET)
            garage = Garage(f"http://{address}:{port}", f"GK{secrets.token_hex(12)}", secrets.token_hex(32), server)
            run("key", "import", "--yes", garage.key_id, garage.secret)
            run("bucket", "allow", "--read", "--write", BUCKET, "--key", garage.key_id)
            yield garage
        finally:
            server.kill()
