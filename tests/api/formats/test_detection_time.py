"""Tests that the parsers of project detection never crash and run in linear time on repetitive input."""

import json
import time
from itertools import product
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from api.formats.detection.inspection import describe_checkout
from api.interfaces.inspection_types import InspectionRequest
from consensus.model.build_settings import BaseImages
from tests.support.stack_site import write_files

TEXT = "@TEXT@"
NODE = {"package.json": '{"scripts": {"start": "node a.js"}}'}
PYTHON = {"main.py": ""}
DJANGO = {"manage.py": "django", "a/wsgi.py": ""}
SHELL = ["a=", "a=a ", "eleventy ", "vite ", "--port ", "--outDir ", "a.js ", "husky && ", "bun ", "../", "run "]
DOCKER = ["a=", "$A", "${A:-", "<<A ", "\\\n", "/php:", "\nFROM a AS a\nRUN a", "ONBUILD ", "\n#", "\nENV A=$A$A"]
SCRIPT = [
    "port",
    "port: 80,",
    ".listen(",
    ".listen(a)",
    "serve({",
    "a = ",
    "output",
    "outDir:",
    "require(",
    "(req",
    "PORT",
    "listen({",
    "env",
]
TOML = ["a.", '"a",', "[a]\n", "path", "url = ", '\nname = "a"', "[[package]]\n", "a=1\n"]
COMMON = ["a", "0", " ", "\n", ",", "a/", ".", '"', "'", "{", "[", "(", ":", "-", "#", "*", "\\", "\x85", "²", "\0"]


def make_script_project(name: str, **more: str) -> dict[str, str]:
    return {"package.json": json.dumps({"scripts": {name: TEXT, **more}}), "a.js": "a" * 1000}


def make_project_with_library(library: str) -> dict[str, str]:
    return {"package.json": json.dumps({"scripts": {"build": "a"}, "dependencies": {library: "1"}})}


READERS = {
    "dockerfile": ({"Dockerfile": TEXT}, DOCKER),
    "from": ({"Dockerfile": f"FROM {TEXT}"}, DOCKER),
    "env": ({"Dockerfile": f'FROM a\nENV A="v1 {TEXT}"'}, DOCKER),
    "expose": ({"Dockerfile": f"FROM a\nARG A={TEXT}\nEXPOSE {TEXT}"}, DOCKER),
    "run": ({"Dockerfile": f"FROM a\nRUN {TEXT}"}, DOCKER),
    "entrypoint": ({"Dockerfile": f"FROM a\nENTRYPOINT {TEXT}", "Procfile": "worker: a"}, DOCKER),
    "procfile": ({**NODE, "Gemfile": "", "Procfile": f"web: {TEXT}"}, SHELL),
    "start": (make_script_project("start"), SHELL),
    "build": (make_script_project("build"), SHELL),
    "postinstall": (make_script_project("postinstall", start="a"), SHELL),
    "manager": ({"package.json": json.dumps({"main": "a", "packageManager": f"pnpm@1{TEXT}"}), "a": ""}, []),
    "engines": ({"package.json": json.dumps({"main": "a", "engines": {"node": TEXT}}), "a": ""}, [">=1 ", "1.1||"]),
    "workspaces": ({"package.json": json.dumps({"main": "a", "workspaces": [TEXT]}), "a": ""}, ["**/", "*a"]),
    "server": ({**NODE, "a.js": f"port = 80; {TEXT}"}, SCRIPT),
    "next": ({**make_project_with_library("next"), "next.config.js": TEXT}, SCRIPT),
    "vite": ({**make_project_with_library("vite"), "vite.config.js": TEXT}, SCRIPT),
    "pnpm": ({**NODE, "pnpm-lock.yaml": TEXT}, ["\nlockfileVersion:"]),
    "yarn": ({**NODE, "yarn.lock": TEXT}, ["\n__metadata:"]),
    "versions": ({**NODE, ".tool-versions": TEXT}, ["node "]),
    "site": ({"index.html": TEXT, "api/a.js": TEXT, "api/go.mod": ""}, [*SCRIPT, "src=", "href='a"]),
    "site-package": ({"index.html": "", "a/package.json": TEXT}, ['"dependencies":{']),
    "workspace": (
        {
            "package.json": json.dumps({"scripts": {"build": f"npm {TEXT}"}, "workspaces": ["a"]}),
            "a/package.json": "{}",
        },
        [" -r", " --"],
    ),
    "module": ({"main.py": f"a:{TEXT}"}, ["a = ", "a.", "\nimport ", "streamlit"]),
    "manage": ({**DJANGO, "manage.py": f"django {TEXT}"}, ["DJANGO_SETTINGS_MODULE"]),
    "settings": ({**DJANGO, "a/settings.py": TEXT}, ["\nALLOWED_HOSTS", "using Django 1"]),
    "requirements": ({**PYTHON, "requirements.txt": TEXT}, ["-r ", "-e ", "numpy==1", "-r requirements.txt\n"]),
    "pyproject": ({**PYTHON, "pyproject.toml": TEXT}, TOML),
    "lock": ({**PYTHON, "pyproject.toml": "", "uv.lock": TEXT}, TOML),
    "python-version": ({**PYTHON, ".python-version": TEXT}, [">=3,", "3."]),
    "data": ({"index.html": "", "a.json": TEXT}, ["kind", ", "]),
    "dotenv": ({**NODE, ".env": f"A={TEXT}"}, ["$A", "${A:-", "\nA=a"]),
    "example": ({**NODE, ".env.example": TEXT}, ["export ", "\n "]),
}
"""For each reader: the files that reach it, and the tokens that it looks for."""
ONCE_QUADRATIC = [
    ("env", "0"),
    ("from", "/php:"),
    ("expose", "$A"),
    ("start", "eleventy "),
    ("module", " "),
    ("server", "env"),
]


def measure(root: Path, reader: str, text: str) -> float:
    """Return the CPU time of an inspection."""
    files = READERS[reader][0]
    escaped = {name: json.dumps(text)[1:-1] if name == "package.json" else text for name in files}
    write_files(root / reader, {name: content.replace(TEXT, escaped[name]) for name, content in files.items()})
    began_s = time.thread_time()
    checkout = str((root / reader).resolve())
    describe_checkout(InspectionRequest(checkout=checkout, path="", format="auto", images=BaseImages(), variables={}))
    return time.thread_time() - began_s


def check_linear(root: Path, reader: str, unit: str, start: str = "") -> None:
    """Ten times the input may take thirty times as long; a quadratic reader takes a hundred times."""
    small_s, large_s = (measure(root, reader, f"{start}{unit * (size // len(unit))}!") for size in (8_000, 80_000))
    assert large_s < 30 * small_s + 0.1, (reader, start, unit, small_s, large_s)


@pytest.mark.slow
def test_formerly_quadratic_parsers_run_in_linear_time(tmp_path):
    for reader, unit in ONCE_QUADRATIC:
        check_linear(tmp_path, reader, unit)


@pytest.mark.soak
@pytest.mark.parametrize("reader", READERS)
def test_each_parser_runs_in_linear_time_for_each_token(tmp_path, reader):
    tokens = READERS[reader][1]
    for start, unit in (*product([""], (*tokens, *COMMON)), *product(tokens, " a")):
        check_linear(tmp_path, reader, unit, start)


@st.composite
def draw_input(draw) -> tuple[str, str, str]:
    reader = draw(st.sampled_from(list(READERS)))
    tokens = st.sampled_from([*READERS[reader][1], *COMMON])
    return reader, *(draw(st.lists(tokens, min_size=size, max_size=4).map("".join)) for size in (1, 0))


@pytest.mark.slow
@settings(max_examples=60, deadline=None)
@given(draw_input())
def test_no_input_crashes_a_parser(tmp_path_factory, drawn):
    reader, unit, start = drawn
    measure(tmp_path_factory.mktemp("fuzz"), reader, start + unit * 3)


@pytest.mark.soak
@settings(max_examples=100, deadline=None)
@given(draw_input())
def test_each_parser_runs_in_linear_time_for_random_text(tmp_path_factory, drawn):
    check_linear(tmp_path_factory.mktemp("fuzz"), *drawn)
