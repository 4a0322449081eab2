"""Only the adapter uses the private names of PySyncObj, so that a new release of it needs a review of one file."""

import re

from pysyncobj import SyncObj
from pysyncobj.transport import Transport

import consensus.raft.pysyncobj_types  # noqa: F401 - undoes the library's patch of `socket`, for other tests
from tests.tidy.sources import PACKAGES, read_texts

ADAPTER = "consensus/raft/pysyncobj_adapter.py"
PRIVATE_METHODS = {name for kind in (SyncObj, Transport) for name in vars(kind) if re.match(r"_[a-z]", name)}
PRIVATE_NAME = re.compile(rf"\b(?:_SyncObj__\w+|{'|'.join(sorted(PRIVATE_METHODS))})\b")


def test_only_the_adapter_uses_private_names_of_pysyncobj() -> None:
    # Outside of Raft, a name such as `_destroy` may belong to any class.
    found = {
        name: sorted(set(used))
        for name, text in read_texts(*PACKAGES)
        if (name.startswith("consensus/raft/") or "_SyncObj__" in text) and (used := PRIVATE_NAME.findall(text))
    }
    assert found.pop(ADAPTER)
    assert not found, f"give these a plain name in `SyncObjBase` of {ADAPTER}, and use that: {found}"
