"""The images that a Dockerfile builds on."""

from __future__ import annotations

import pytest

from runtime.builds.base_images import base_images, find_obstacle


@pytest.mark.parametrize(
    ("dockerfile", "images"),
    [
        ("FROM alpine", ["alpine"]),
        (
            "\ufeff# syntax=docker/dockerfile:1\r\nfrom --platform=$X node:20 as build\r\nFROM build\r\nFROM scratch",
            ["node:20"],
        ),
        (
            "FROM a AS one\nFROM b\nCOPY --from=one /x /x\nCOPY --from=0 /x /y\nCOPY --chown=1 --from=ghcr.io/c:1 / /",
            ["a", "b", "ghcr.io/c:1"],
        ),
        ("ARG TAG=1\nARG BASE\nFROM web:$TAG\nARG TAG=3\nFROM ${BASE:-db}:${TAG}", ["web:2", "db:2"]),
        ("ARG V\nFROM web:$V", []),
        ("FROM \\\n  # why\n  a:1 \\\n  AS x\nRUN FROM nowhere", ["a:1"]),
        ("", []),
        ('FR\\\nOM\t"a":1\nRUN --mount=type=bind,from=b,target=/x ls\nONBUILD COPY --from=c / /', ["a:1", "b", "c"]),
        ("# escape=`\nARG A=a B=$A\nFROM `\n $B:1", ["a:1"]),
    ],
)
def test_base_images(dockerfile: str, images: list[str]) -> None:
    assert base_images(dockerfile, {"TAG": "2"}) == images


@pytest.mark.parametrize(
    ("dockerfile", "word"),
    [
        ("# syntax=own/frontend\nFROM a", "syntax"),
        ("FROM a\nADD --chown=1 http://files.test/x /x", "ADD"),
        ('FROM a\nADD ["git@git.test:a/b", "/x"]', "ADD"),
        ("FROM a\nADD $URL /x", "ADD"),
        ("", "regular file"),
    ],
)
def test_members_get_no_frontend_and_no_download_from_the_node(dockerfile: str, word: str) -> None:
    assert word in find_obstacle(dockerfile, {})
    assert not find_obstacle("# syntax=docker/dockerfile:1\nFROM a\nADD app-$V.tar /x\nRUN wget http://a.test", {})
