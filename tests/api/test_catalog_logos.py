"""Tests which files are accepted as template logos, and how a node serves them."""

from pathlib import Path

import pytest

from api.stacks.catalog.logo_files import MAX_BYTES, detect_media_type, embed_logos, find_logos
from api.stacks.catalog.template_files import read_templates
from api.stacks.catalog.templates import parse_templates
from tests.support.templates import LOGO, make_dokploy, save


def test_only_image_files_inside_the_source_are_used_as_logos(tmp_path: Path) -> None:
    paths = ["../outside.svg", f"{tmp_path}/outside.svg", "link.svg", "https://a.test/a.svg", "a.html", "none.svg"]
    files = {f"t{number}.yaml": f"# logo: {path}" for number, path in enumerate(["a.svg", "big.svg", *paths])}
    folder = save(files | {"a.svg": LOGO, "a.html": LOGO, "big.svg": LOGO + " " * MAX_BYTES}, tmp_path / "source")
    (folder / "link.svg").symlink_to(save({"outside.svg": LOGO}, tmp_path) / "outside.svg")
    assert find_logos(folder, files, 2 * MAX_BYTES) == {"t0": folder / "a.svg"}
    assert find_logos(folder, files, len(LOGO) - 1) == {}


@pytest.mark.parametrize("inner", ["", "blueprints", "blueprints/book"])
def test_an_embedded_logo_does_not_change_its_template(tmp_path: Path, inner: str) -> None:
    save(make_dokploy() | {"book/meta.json": '{"logo": "a.svg"}', "book/a.svg": LOGO}, tmp_path / "blueprints")
    files = read_templates(tmp_path / inner)
    embedded = embed_logos(tmp_path / inner, files)
    assert embedded.keys() - files.keys() == {"book.logo"}
    assert parse_templates("team", embedded) == parse_templates("team", files)


def test_the_content_decides_the_media_type() -> None:
    contents = [b"\x89PNG\r\n<svg>", b'<?xml version="1.0"?>\n' + LOGO.encode(), b"<html></html>", b""]
    assert list(map(detect_media_type, contents)) == ["image/png", "image/svg+xml", None, None]
