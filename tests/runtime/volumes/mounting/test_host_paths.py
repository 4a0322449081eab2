"""Which of the paths that apps mount exist on a node."""

from __future__ import annotations

from pathlib import Path

from runtime.volumes.mounting.host_paths import _map_path_existence


def test_a_stored_path_with_nul_is_missing_and_hides_no_other(tmp_path: Path) -> None:
    assert _map_path_existence([f"{tmp_path}\0", str(tmp_path)]) == {f"{tmp_path}\0": False, str(tmp_path): True}
