"""Converts the files of a compose project into restic blobs.

The files contain secrets, so they are never written to disk unencrypted.
"""

import stat
from collections.abc import Mapping

from runtime.backups.repository.restic.directory_writer import BLOCK_BYTES, BlobWriter, PassResult
from runtime.backups.repository.restic.snapshot_metadata import PROJECT, format_point_time
from runtime.backups.repository.restic.trees import TYPES, TreeBuilder, TreeEntry, quote_name

_FILE_MODE, _DIRECTORY_MODE = 0o600, TYPES[stat.S_IFDIR][1] | 0o700


def write_project_as_blobs(point_id: str, files: Mapping[str, bytes], writer: BlobWriter) -> PassResult:
    """Write the files as the directory PROJECT, readable only by its owner. `files` maps relative paths to contents."""
    below_root = {f"{PROJECT}/{path}": content for path, content in files.items()}
    root = _write_directory(below_root, format_point_time(point_id), writer)
    writer.flush()
    return PassResult(tree=root, settled_s=0.0, size_bytes=sum(map(len, files.values())), files=len(files))


def _write_directory(files: Mapping[str, bytes], time: str, writer: BlobWriter) -> str:
    children: dict[str, dict[str, bytes]] = {}
    for path, content in files.items():
        name, _, rest = path.partition("/")
        children.setdefault(name, {})[rest] = content
    tree = TreeBuilder()
    for name in sorted(children):
        quoted = quote_name(name.encode())
        if (data := files.get(name)) is None:
            subtree = _write_directory(children[name], time, writer)
            tree.add(TreeEntry(quoted, "dir", _DIRECTORY_MODE, time, time, time, subtree=subtree))
        else:
            blobs = [writer.add_data(data[at : at + BLOCK_BYTES]) for at in range(0, len(data), BLOCK_BYTES)]
            tree.add(TreeEntry(quoted, "file", _FILE_MODE, time, time, time, size=len(data), links=1, content=blobs))
    return writer.add_tree(tree)
