"""Tests how a node checks which host paths of apps exist."""

from pathlib import Path

from runtime.volumes.mounting.host_paths import _map_path_existence


def test_a_path_with_a_nul_byte_counts_as_missing_and_does_not_affect_others(tmp_path: Path) -> None:
    assert _map_path_existence([f"{tmp_path}\0", str(tmp_path)]) == {f"{tmp_path}\0": False, str(tmp_path): True}
