"""Build a cloud machine's first-boot script, which installs a container engine and Hivemind, and joins.

The script embeds the install script, so the machine never runs unverified code from the network. Hivemind itself is
downloaded from the cluster and authenticated with the join token (`hivemind/installation/unpack.py`).
"""

import ast
import base64
import gzip
import json
import re
from functools import cache
from importlib.resources import files

from hivemind.installation.script import fill_placeholders, quote_shell_word, script

_PATH = "/root/hivemind-join.sh"
_SCRIPT = """#!/bin/sh
# Makes this machine a node of a Hivemind cluster.
set -u
[ ! -e /etc/systemd/system/hivemind.service ] || exit 0
umask 077
export HIVEMIND_JOIN_TOKEN='@TOKEN@'
install=$(mktemp) progress=$(mktemp) log=$(mktemp)
cat >"$install" <<'END_OF_INSTALL_SCRIPT'
@INSTALL@END_OF_INSTALL_SCRIPT
cat >"$progress" <<'END_OF_PROGRESS'
@PROGRESS@END_OF_PROGRESS
# An image without Python gets it from the install script.
report() { ! command -v python3 >/dev/null || python3 -I "$progress" "$server" "$@"; }
end=$(($(date +%s) + @SECONDS@))
until [ "$(date +%s)" -gt "$end" ]; do
  for server in @SERVERS@; do
    address=$(report started) || continue
    if sh "$install" --program "$server" --join '@MEMBERS@' ${address:+--advertise "$address"} >"$log" 2>&1; then
      cat "$log"
      report installed
      rm -f "$install" "$progress" "$log" "$0"
      exit 0
    fi
    cat "$log" >&2
    report failed "$log"
  done
  sleep 10
done
echo 'This machine has not joined its cluster.' >&2
exit 1
"""


def make_join_script(*, token: str, servers: tuple[str, ...], members: tuple[str, ...], within_s: float) -> str:
    """Return the shell script with which a new cloud machine installs Hivemind and joins the cluster.

    Args:
        servers: the URLs of nodes to download Hivemind from.
        members: HOST:PORT of the nodes to join through.
        within_s: how long the script keeps trying.
    """
    values = {
        "'@TOKEN@'": quote_shell_word(token),
        "@SECONDS@": str(int(within_s)),
        "@SERVERS@": " ".join(map(quote_shell_word, servers)),
        "'@MEMBERS@'": quote_shell_word(",".join(members)),
        "@INSTALL@": _read_short_install_script(),
        "@PROGRESS@": _read_progress_script_source(),
    }
    return fill_placeholders(_SCRIPT, values)


def _read_short_install_script() -> str:
    """Return the install script without comments and docstrings, because EC2 limits user data to 16 KiB."""
    unpack = files("hivemind.installation").joinpath("unpack.py").read_text("utf-8")
    return re.sub(r"(?m)^ *# .*\n", "", script().replace(unpack, _strip_docstrings(unpack)))


def _read_progress_script_source() -> str:
    return _strip_docstrings(files(__package__).joinpath("progress.py").read_text("utf-8"))


@cache
def _strip_docstrings(source: str) -> str:
    """Empty each docstring. `ast.unparse` might write syntax that the machine's Python lacks."""
    lines = source.splitlines(keepends=True)
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant):
            count = len(lines[node.lineno - 1 : node.end_lineno])
            lines[node.lineno - 1 : node.end_lineno] = [" " * node.col_offset + '""\n'] + [""] * (count - 1)
    return "".join(lines)


def make_cloud_init_config(content: str) -> str:
    """Return cloud-init user data that runs the script `content` once.

    It is written as JSON, which is valid YAML.
    """
    packed = base64.b64encode(gzip.compress(content.encode(), mtime=0)).decode()
    file = {"path": _PATH, "permissions": "0700", "encoding": "gz+b64", "content": packed}
    return "#cloud-config\n" + json.dumps({"write_files": [file], "runcmd": [["sh", _PATH]]}, indent=1) + "\n"
