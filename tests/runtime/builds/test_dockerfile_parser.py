"""Tests parsing of base images from a Dockerfile."""

import pytest

from runtime.builds.dockerfile_parser import explain_forbidden_dockerfile, find_base_platforms, list_base_images


@pytest.mark.parametrize(
    ("dockerfile", "images"),
    [
        ("FROM alpine", ["alpine"]),
        (
            "\ufeff# syntax=docker/dockerfile:1\r\nfrom --platform=$X node:20 as build\r\nFROM build\r\nFROM scratch",
            ["docker/dockerfile:1", "node:20"],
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
        ("# escape=\\\n#Syntax = own:1\nFROM a", ["own:1", "a"]),
        ("# a comment\n# syntax=own:1\nFROM a", ["a"]),
        ('ARG HOST=""\nARG END\nFROM ${HOST}a:1$END', ["a:1"]),
        (
            "ARG HOST=h.test\nARG NO\nFROM ${HOST:+${HOST}/}a${NO:+-no}:${NO-1}\nFROM ${HOST:?why}/b",
            ["h.test/a:1", "h.test/b"],
        ),
        ("FROM a:$TARGETARCH\nFROM b:${TARGETARCH:-x}", []),
    ],
)
def test_base_images_are_listed(dockerfile: str, images: list[str]) -> None:
    assert list_base_images(dockerfile, {"TAG": "2"}) == images


@pytest.mark.parametrize("instruction", ["RUN python {}", "run {} cat", "COPY {} /x", "ONBUILD ADD --chmod=755 {} /x"])
@pytest.mark.parametrize("opening", ["<<EOF", "<<-EOF", "<<'EOF'", '3<<"EOF"', "<< EOF", "<<ONE <<EOF"])
def test_heredoc_lines_are_not_instructions(instruction, opening):
    body = "from os import path\nONE\nFROM users\n EOF\nCOPY --from=no / /\nends with \\\n"
    end = "\tEOF" if "-" in opening else "EOF"
    assert list_base_images(f"FROM a\n{instruction.format(opening)}\n{body}{end}\r\nFROM b", {}) == ["a", "b"]


@pytest.mark.parametrize("line", ['RUN echo "a <<EOF"', "RUN cat <<<word", "RUN echo $(( 1 << 2 ))", "LABEL a <<EOF"])
def test_other_angle_brackets_begin_no_heredoc(line):
    assert list_base_images(f"FROM a\n{line}\nFROM b", {}) == ["a", "b"]


@pytest.mark.parametrize(
    ("dockerfile", "word"),
    [
        ("# syntax=own/frontend\nFROM a", "syntax"),
        ("FROM a\nADD --chown=1 http://files.test/x /x", "ADD"),
        ('FROM a\nADD ["git@git.test:a/b", "/x"]', "ADD"),
        ("FROM a\nADD $URL /x", "ADD"),
        ("FROM a\nRUN true <<RUN\nADD http://files.test/x /x\nRUN", "ADD"),
        ("", "regular file"),
    ],
)
def test_members_may_not_use_custom_frontends_or_download_from_the_node(dockerfile: str, word: str) -> None:
    assert word in explain_forbidden_dockerfile(dockerfile, {})
    assert not explain_forbidden_dockerfile(
        "# syntax=docker/dockerfile:1\nFROM a\nADD app-$V.tar /x\nRUN wget http://a.test", {}
    )


def test_bases_for_other_platforms_are_recognized():
    dockerfile = """# syntax=own:1
        ARG P=linux/arm64
        FROM --platform=$BUILDPLATFORM native
        FROM --platform=$P fixed
        FROM --platform=${TARGETPLATFORM} target
        FROM --platform=$BUILDPLATFORM both
        FROM both
        COPY --from=copied / /
    """
    assert find_base_platforms(dockerfile, {}) == {"own:1": "", "native": "", "fixed": "linux/arm64"}
