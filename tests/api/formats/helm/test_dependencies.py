"""Tests downloading missing subcharts, and packing chart folders into archives."""

from pathlib import Path

import pytest

from api.formats.helm.charts.chart_archive import read_archive
from api.formats.helm.charts.dependencies import add_missing_subcharts
from api.formats.helm.charts.folder import pack_folder, read_files
from api.formats.helm.charts.model import ChartError, ChartRepository

CHART = """apiVersion: v2
name: shop
version: 1.0.0
dependencies:
- {name: cache, version: ^1.0, repository: "https://charts.test/stable"}
- {name: db, version: 2.x, repository: "@ours"}
- {name: local, version: 0.1.0, repository: "file://../local"}
"""


def write_files(folder: Path, files: dict[str, str]) -> Path:
    for name, text in files.items():
        path = folder / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
    return folder


def make_chart_yaml(name: str, version: str) -> str:
    return f"{{apiVersion: v2, name: {name}, version: {version}}}"


async def test_missing_subcharts_come_from_their_repositories(tmp_path: Path) -> None:
    write_files(tmp_path / "local", {"Chart.yaml": make_chart_yaml("local", "0.1.0")})
    lock = "dependencies: [{name: cache, version: 1.0.5}, {name: db, version: 1.9.0}]"
    folder = write_files(tmp_path / "shop", {"Chart.yaml": CHART, "Chart.lock": lock})
    asked = []

    async def fetch(repository: ChartRepository, name: str, version: str) -> bytes:
        asked.append((repository.url, name, version))
        return pack_folder(
            write_files(tmp_path / name, {"Chart.yaml": make_chart_yaml(name, "1.0.5" if name == "cache" else "2.3.0")})
        )

    def repository_at(place: str) -> ChartRepository | None:
        return ChartRepository(url="oci://ours.test/charts" if place == "@ours" else place)

    packed = await add_missing_subcharts(pack_folder(folder), repository_at, fetch)
    assert asked == [("https://charts.test/stable", "cache", "1.0.5"), ("oci://ours.test/charts", "db", "2.x")]
    assert {each.name for each in read_archive(packed).subcharts} == {"cache", "db", "local"}
    assert await add_missing_subcharts(packed, repository_at, fetch) == packed


@pytest.mark.parametrize(
    ("place", "message"),
    [
        ("@ours", "its repository is unknown: `hivemind helm repo add ours URL`"),
        ("", "has no `repository` for it; put the chart into charts/"),
        ("file://../none", "there is no chart at file://../none"),
    ],
)
async def test_a_missing_subchart_without_a_usable_repository_is_an_error(
    tmp_path: Path, place: str, message: str
) -> None:
    text = f"{{apiVersion: v2, name: a, version: 1.0.0, dependencies: [{{name: db, repository: '{place}'}}]}}"
    packed = pack_folder(write_files(tmp_path / "a", {"Chart.yaml": text}))
    with pytest.raises(ChartError) as caught:
        await add_missing_subcharts(packed, lambda _: None, None)  # type: ignore[arg-type]
    assert message in str(caught.value)


def test_ignored_files_stay_out_of_the_archive(tmp_path: Path) -> None:
    names = (
        "Chart.yaml",
        ".git/config",
        "docs/a.txt",
        "a.bak",
        "keep.bak",
        "templates/.swp",
        "templates/a.yaml",
        "x/docs/b",
    )
    ignore = "\ufeff# comment\n.git/\n/docs\n*.bak\n!keep.bak\n\n"
    folder = write_files(tmp_path / "a", dict.fromkeys(names, "x"))
    (folder / ".helmignore").write_bytes(ignore.replace("\n", "\r\n").encode())
    (folder / "loop").symlink_to(folder)
    assert sorted(read_files(folder)) == [".helmignore", "Chart.yaml", "keep.bak", "templates/a.yaml", "x/docs/b"]
    (folder / ".helmignore").write_text("a/**/b")
    with pytest.raises(ChartError, match=r"\*\* is not supported"):
        read_files(folder)
