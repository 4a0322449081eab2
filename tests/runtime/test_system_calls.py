"""Tests that Hivemind works on conda's and uv's Python builds, which lack parts of the standard library."""

import ast
import os
import re
import select
import subprocess
from pathlib import Path

import pytest

from runtime.system_calls import create_memory_file, open_pidfd

ROOT = Path(__file__).parents[2]
LACKING = re.compile(
    r"pidfd_\w+|P_PIDFD|PIDFD_\w+|memfd_create|MFD_\w+|copy_file_range|getrandom|GRND_\w+|RWF_\w+|F_\w*SEAL\w*"
    r"|EPOLLEXCLUSIVE|MADV_FREE|IPPROTO_MPTCP|IPV6_DONTFRAG|IPV6_\w*PATHMTU|SO_INCOMING_CPU|TCP_NOTSENT_LOWAT"
)
"""What Debian's Python 3.11 has and conda-forge's has not, and what python-build-standalone lacked until 2026."""
MODULES = {"os", "signal", "fcntl", "select", "mmap", "socket"}


def find_lacking(source: str) -> list[str]:
    if not LACKING.search(source):
        return []
    names = []
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.Attribute) and ast.unparse(node.value).rpartition(".")[2] in MODULES:
            names.append(node.attr)
        elif isinstance(node, ast.ImportFrom) and node.module in MODULES:
            names += [alias.name for alias in node.names]
    return [name for name in names if LACKING.fullmatch(name)]


@pytest.mark.slow
def test_no_source_uses_calls_that_some_python_builds_lack():
    assert find_lacking("os.pidfd_open(1); from os import memfd_create") == ["memfd_create", "pidfd_open"]
    packages = ("api", "consensus", "hivemind", "membership", "runtime")
    files = [file for package in packages for file in (ROOT / package).rglob("*.py")]
    assert {str(file): names for file in files if (names := find_lacking(file.read_text()))} == {}


def test_a_pidfd_becomes_readable_when_its_process_exits():
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as process, open(open_pidfd(process.pid)) as pidfd:
        assert not os.get_inheritable(pidfd.fileno())
        poll = select.poll()
        poll.register(pidfd, select.POLLIN)
        assert poll.poll(0) == []
        process.stdin.close()
        assert poll.poll()
    with pytest.raises(ProcessLookupError):
        open_pidfd(process.pid)


def test_a_memory_file_keeps_data_and_is_not_inherited():
    with open(create_memory_file("test"), "r+b", buffering=0) as file:
        file.write(b"data")
        assert os.pread(file.fileno(), 9, 0) == b"data"
        assert not os.get_inheritable(file.fileno())
