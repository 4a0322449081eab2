"""Tests the shell quoting of values in the install script."""

import subprocess
import tempfile
from pathlib import Path

import pytest
import yaml
from hypothesis import example, given, settings
from hypothesis import strategies as st

from hivemind.installation.script import script

TEXT = st.text(" \n'\"\\$`;#()@ü", max_size=12)


@given(TEXT, TEXT, TEXT)
@example("it's", "'@CA@'", "a\nb")
@settings(deadline=None, max_examples=40)
def test_sh_reads_the_values_back(server, join, ca):
    assignments = script(server, join, ca).partition("\nfolder=")[0]
    show = '\nprintf \'%s\\0\' "$server" "$join" "$ca"'
    done = subprocess.run(["sh"], input=(assignments + show).encode(), capture_output=True, check=True)
    assert done.stdout.decode().split("\0") == [server, join, ca, ""]


PLAIN = st.text("aZ9._-", max_size=4)
ADDRESSES = st.text("aZ9._-:,%[] ", min_size=1, max_size=8)
ODD = st.text("a/&\\'\n;#|", max_size=3)


@pytest.mark.slow
@given(PLAIN, ODD, ADDRESSES, ODD, st.booleans())
@example("a", "", "[fe80::1%eth0]:7946, b-1.test", "", True)
@example("a", "&", "a", "", True)
@example("a", "", "a", "'\napi_port: '1", False)
@settings(max_examples=60)
def test_token_and_join_reach_the_settings_as_they_are_or_are_refused(secret, odd_secret, hosts, odd_hosts, exists):
    token, join = f"hm1.a.{secret}{odd_secret}", hosts + odd_hosts
    with tempfile.TemporaryDirectory() as folder:
        file, old = Path(folder, "config.yaml"), {"join": "old", "token": "old"}
        if exists:
            file.write_text(yaml.safe_dump(old))
        own = "settings=$1 token=$2 join=$3 unit=$1.no config= dry= engine=; check_token_and_join; write_settings"
        text = script("http://10.0.0.1:4483", "").replace('\nmain "$@"', f"\n{own}")
        done = subprocess.run(["sh", "-s", file, token, join], input=text, capture_output=True, text=True, check=False)
        written = yaml.safe_load(file.read_text()) if file.exists() else None
    if done.returncode == 0:
        assert written == {"join": join, "token": token.replace("\n", "")}
    else:
        assert (odd_secret + odd_hosts).strip("a"), done.stderr
        assert done.stderr.startswith(("error: --token: expected", "error: --join: expected"))
        assert written == (old if exists else None)
