"""Values in the install script reach sh as they are."""

from __future__ import annotations

import subprocess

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
