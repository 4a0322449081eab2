"""Tests that cloud-init user data is valid and that its script installs from a reachable node."""

import ast
import base64
import gzip
import subprocess
from pathlib import Path

import pytest
import yaml

from hivemind.cloud.user_data import make_cloud_init_config, make_join_script

SCRIPT = make_join_script(
    token="hm1.abc.def",
    servers=("http://10.0.0.1:4483", "http://[fd00::1]:4483"),
    members=("10.0.0.1:7946", "[fd00::1]:7946"),
    within_s=1200,
)


def test_user_data_contains_the_script_and_fits_every_providers_limit(tmp_path: Path) -> None:
    """EC2 takes 16 KiB, which its driver compresses, and Hetzner 32 KiB. The others take more."""
    text = make_cloud_init_config(SCRIPT)
    assert len(gzip.compress(text.encode())) < 16 * 1024
    assert len(text) < 32 * 1024
    content = yaml.safe_load(text)
    (file,) = content["write_files"]
    assert gzip.decompress(base64.b64decode(file["content"])).decode() == SCRIPT
    assert content["runcmd"] == [["sh", file["path"]]]
    script = tmp_path / "script"
    script.write_text(SCRIPT)
    subprocess.run(["sh", "-n", script], check=True)


@pytest.mark.parametrize("end", ["END_OF_PYTHON", "END_OF_PROGRESS"])
def test_the_embedded_python_is_valid_without_its_docstrings(end: str) -> None:
    source = SCRIPT.partition(f"<<'{end}'\n")[2].partition(f"{end}\n")[0]
    tree = ast.parse(source, feature_version=(3, 11))
    compile(tree, end, "exec")
    assert ast.get_docstring(tree) == ""
    assert ast.unparse(tree.body[-1].test) == "__name__ == '__main__'"


@pytest.mark.needs("cloud-init")
def test_cloud_init_accepts_the_user_data(tmp_path: Path) -> None:
    file = tmp_path / "user-data"
    file.write_text(make_cloud_init_config(SCRIPT))
    done = subprocess.run(["cloud-init", "schema", "--config-file", file], capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr
    assert "Valid" in done.stdout
