"""A reader follows a page of the manual: types its commands one after the other, and compares what they print."""

import os
import re
import select
import shlex
import signal
import subprocess
import sys
from collections.abc import Collection, Iterator, Mapping
from contextlib import chdir
from pathlib import Path

from hivemind.terminal.notes_and_exit_codes import ExitCode
from tests.hivemind.manual.followed import NOT_TYPED, ON_HOSTS, PLACEHOLDERS
from tests.hivemind.manual.parsing import commands_in_text
from tests.hivemind.manual.shell import ROOT, Block, blocks, typed
from tests.support import forked
from tests.support.cluster import Cluster, clean_environment
from tests.support.waiting import wait_until

ASKING = re.compile(r"hivemind (?:user (?:create|password)|tenant add-member|secret create \S+ --host) ")
ENDLESS = re.compile(
    r"^hivemind (?!pipeline )"
    r"(?:.* (?:-f|-w|--watch|--follow)$|(?:.* )?(?:events|logs|requests) .*(?:-f|--follow)\b|port-forward )"
)
_PROGRAM = (sys.executable, "-m", "tests.support.brief_cli")
_OUTSIDE = re.compile(r"\b(?:https?|oci)://(?!127\.)([^/\s]+)")
_CREATED = re.compile(r"^hivemind run .*--name (\S+)")
_CD = re.compile(r"cd (\S+) && ")
_EXPORT = re.compile(r"export (\w+)=\S+$")
_OUTPUT_S = 2.0
_TIMEOUT_S = 120.0
_ID = re.compile(r"\b[0-9a-f]{10}\b")
_NUMBER = re.compile(r"\d[\d:.TZ-]*")
"""Times, addresses and numbers, which differ from those in the pages, as ids do."""
_FILE = re.compile(r"`?([\w.-]+\.(?:yaml|json))\b`?")
_TAGS = (("nginx", "1.30"), ("postgres", "17"), ("postgres", "18"), ("alpine", "3.22"), ("busybox", "1.37"))
"""With these tags, the images in the pages stand for the same image here as without a tag."""


class Reader:
    """Works on one cluster as its admin, in a directory of its own, which is also the home.

    Args:
        words: what stands in the pages → what it is here, such as images and the addresses of other servers.
        untyped: commands that begin so are left out.
        own_servers: the URLs of the test's servers that are not on loopback, as in a lab.
    """

    def __init__(
        self,
        cluster: Cluster,
        folder: Path,
        words: Mapping[str, str],
        *,
        untyped: Collection[str] = NOT_TYPED,
        own_servers: Collection[str] = (),
    ) -> None:
        self._own_hosts = {host for url in own_servers for host in _OUTSIDE.findall(url)}
        self._untyped = tuple(untyped)
        self._cluster, self._home, self._folder, self._words = cluster, folder, folder, words
        inherited = clean_environment()
        program = folder / "bin/hivemind"
        program.parent.mkdir()
        program.write_text(f'#!/bin/sh\nPYTHONPATH={ROOT} exec {" ".join(_PROGRAM)} "$@"\n')
        program.chmod(0o755)
        self._environment = {
            **inherited,
            "HOME": str(folder),
            "PATH": f"{program.parent}:{Path(sys.executable).parent}:{inherited['PATH']}",
            "HIVEMIND_SERVER": cluster.node(1).url,
            "HIVEMIND_USERNAME": "admin",
            "HIVEMIND_PASSWORD": cluster.admin_password,
        }
        self._ids: dict[str, str] = {}
        """The ids in the pages → those of the cluster."""

    def follow(self, page: Path, given: str = "") -> None:
        """`given`: commands that the reader has typed before, on other pages or for files of their own.

        The examples of the page with all commands are independent: several create the same app.
        """
        self._folder = self._home
        self._save_files(page)
        if given:
            done = self._run(f"set -e; {self._substitute(given)}")
            assert done.returncode == 0, f"before {page.name}: {done.stdout}{done.stderr}"
        for block in blocks(page):
            if block.language == "python":
                self._run_python(block)
            for command, shown in typed(block.text, "$") if block.language == "console" else ():
                self._type(f"{page.name}:{block.line}", command, shown, replaced=page.stem == "command-reference")
        left = [_fill_placeholders(command) for command in commands_in_text(page) if not command.startswith(ON_HOSTS)]
        if any(" web" in command for command in left):
            self._run(self._substitute("hivemind run --name web nginx"))  # If the page has deleted it.
        for command in left:
            self._type(page.name, command)

    def _type(self, where: str, command: str, shown: str = "", *, replaced: bool = False) -> None:
        """Type a command, which must fail if the page shows an error for it, and succeed otherwise.

        `replaced`: an app of an earlier command makes room.
        """
        if command.startswith(self._untyped):
            return
        here = self._substitute(command.partition("  #")[0].strip())
        if here.startswith("hivemind address create 192.168."):
            return  # This machine may be in that LAN. The lab's reader has an address of its own for it.
        hosts = [
            host for host in _OUTSIDE.findall(here) if f" --resolve {host}:" not in here and host not in self._own_hosts
        ]
        assert not hosts, f"{where}: {command}: which server of the tests is {hosts[0]}?"
        if replaced and (created := _CREATED.search(here)):
            self._run(f"hivemind rm {created[1]}")
        done = self._run(here)
        if entered := _CD.match(here):
            self._folder /= entered[1]
        if variable := _EXPORT.match(here):
            self._environment[variable[1]] = done.stdout
        has_failed, shows_error = done.returncode not in (0, ExitCode.VULNERABLE), shown.startswith("hivemind: ")
        assert has_failed == shows_error, f"{where}: {command}: {done.stdout}{done.stderr}"
        self._compare(f"{where}: {command}", shown, done.stdout + done.stderr)

    def clean_up(self) -> None:
        """Deletes what other pages may create, too."""
        with self._cluster.client(1) as client:
            for path in ("cicd/pipelines", "apps", "jobs", "tenants"):
                for row in next(iter(client.get(f"/api/{path}").json()["data"].values())):
                    query = {"cascade": True} if path == "tenants" else {"namespace": row["namespace"]}
                    client.delete(f"/api/{path}/{row.get('id', row['name'])}", params=query)
            for row in client.get("/api/security/network-policies").json()["data"]["policies"]:
                client.delete(f"/api/security/network-policies/{row['name']}").raise_for_status()

            def list_containers() -> list[str]:
                return [each["id"] for each in client.get("/api/containers").json()["data"]["containers"]]

            # One that still ends would count as the user of the next page's volume of the same name.
            wait_until(lambda: not list_containers(), _TIMEOUT_S, lambda: f"the end of {list_containers()}")

    def _save_files(self, page: Path) -> None:
        for name, text in files(page):
            (self._folder / name).write_text(self._substitute(text))

    def _run_python(self, block: Block) -> None:
        program = self._substitute(block.text).replace('"…"', repr(self._cluster.admin_password))
        done = subprocess.run(
            [sys.executable, "-c", program], cwd=self._folder, env=self._environment, capture_output=True, text=True
        )
        assert done.returncode == 0, f"{block.page}:{block.line}: {done.stderr}"

    def _compare(self, where: str, shown: str, printed: str) -> None:
        """Checks that each line that the page shows was printed. ``…`` stands for anything."""
        lines = {_pattern(line): line for line in printed.splitlines()}
        for line in shown.splitlines():
            if "…" not in line and line:
                found = lines.get(_pattern(self._substitute(line)))
                assert found is not None, f"{where}: expected {line!r}, got:\n{printed}"
                there, here = (_ID.findall(text) for text in (line, found))
                self._ids |= dict(zip(there, here, strict=True))

    def _substitute(self, text: str) -> str:
        """`text` with the names and addresses of this cluster, and the words of the reader."""
        for node in self._cluster.nodes:
            text = re.sub(rf"\b(?:127|10)\.0\.0\.{node.number}:", f"{node.address}:", text)
            text = re.sub(rf"\bnode-{node.number}\b", node.name, text)
        tagged = {f"{name}:{tag}": self._words[name] for name, tag in _TAGS if name in self._words}
        for there, here in sorted({**tagged, **self._words, **self._ids}.items(), reverse=True):
            text = re.sub(rf"(?<![\w/]){re.escape(there)}(?![\w:.])", here.replace("\\", r"\\"), text)
        # The reader types on before each node has opened a new app's ports: see `brief_cli`.
        curl = f"curl -fsS --retry 9 --retry-delay 1 --retry-connrefused -u admin:{self._cluster.admin_password}"
        return re.sub(r"\bcurl( -u admin)?", curl, text)

    def _run(self, command: str) -> subprocess.CompletedProcess[str]:
        if " -it " in command:
            command = f"echo exit | script -qec {shlex.quote(command)} /dev/null"
        if ENDLESS.search(command):
            return self._interrupt(command)
        if variable := _EXPORT.match(command):
            command += f"; printf %s ${variable[1]}"
        if re.fullmatch(r"hivemind [^|$<>;&]*", command) and not ASKING.match(command):
            # Most commands need no shell, and start faster so.
            with chdir(self._folder):
                return forked.run_text([*_PROGRAM, *_words(command)], self._environment, timeout_s=_TIMEOUT_S)
        return subprocess.run(
            ["bash", "-c", command],
            env=self._environment,
            cwd=self._folder,
            capture_output=True,
            text=True,
            input="a long password\n" * 2,
            timeout=_TIMEOUT_S,
        )

    def _interrupt(self, command: str) -> subprocess.CompletedProcess[str]:
        """Ctrl-C after the first output. The status is 0 if the command went on until then."""
        output, theirs = os.pipe()
        with open(output, "rb") as read, chdir(self._folder):
            with open(theirs, "wb"):
                process = forked.start([*_PROGRAM, *_words(command)], self._environment, stdout=theirs, stderr=theirs)
            select.select([read], [], [], _OUTPUT_S)
            goes_on = process.poll() is None
            process.send_signal(signal.SIGINT)
            try:
                process.wait(_TIMEOUT_S)
            finally:
                process.kill()
                process.wait()
            return subprocess.CompletedProcess(command, 0 if goes_on else 1, read.read().decode(), "")


def _fill_placeholders(command: str) -> str:
    for there, here in PLACEHOLDERS.items():
        command = command.replace(there, here)
    return command


def _words(command: str) -> list[str]:
    """The arguments of `hivemind`."""
    return shlex.split(command)[1:]


def files(page: Path) -> Iterator[tuple[str, str]]:
    """The files that a page shows, by the names that stand in the paragraph before them or in their first line."""
    lines = page.read_text().splitlines()
    for block in blocks(page):
        if block.language in ("yaml", "json"):
            for name in _FILE.findall(f"{lines[block.line - 3]} {block.text.splitlines()[0]}")[-1:]:
                yield name, block.text


def _pattern(line: str) -> str:
    return " ".join(_NUMBER.sub("0", _ID.sub("0", line)).split())
