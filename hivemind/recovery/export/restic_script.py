"""Generate the shell script that finishes restoring a compose project with restic alone, without Hivemind."""

from collections.abc import Iterable, Mapping
from shlex import join

from consensus.model.recovery_point import POINT_ID, RecoveryPoint, VolumeEntry
from hivemind.recovery.export.compose import VOLUMES, ProjectFile

SCRIPT = "restore.sh"
_START = r"""#!/bin/sh
# Restores the volumes and dumps of this recovery point to where compose.yaml expects them.
# Run it as root, with restic's repository and password in the environment. It skips those that already exist.
set -eu
project=$(realpath "$(dirname "$0")")
# Containers need their secrets' original modes, so this directory keeps other users out.
chmod 700 "$project"

restore() {
  [ ! -e "$project/$2" ] || return 0
  work=$(mktemp -d "$project/.unfinished-XXXXXX")
  restic --no-lock restore latest --tag "$1" --target "$work"
  mkdir -p "$(dirname "$project/$2")"
  mv "$work"/* "$project/$2"
  rmdir "$work"
}

set_access() {
  [ "$(id -u)" != 0 ] || chown "$2" "$project/$3"
  chmod "$1" "$project/$3"
}

# Docker follows links in the source of a bind mount, and a container may have created one.
prepare_mount() {
  case "$(realpath -m "$project/$1/$2")/" in
    "$project/$1"/*) [ -e "$project/$1/$2" ] || mkdir -p "$project/$1/$2" ;;
    *) printf 'The mounted path %s leads out of %s. Do not start the project.\n' "$2" "$1" >&2; exit 1 ;;
  esac
}

# A point may have no project, and `restic restore latest` then selects an older one.
warn_of_newer() {
  newest=$({ echo "$2"; restic --no-lock snapshots --json --host "$1"; } | grep -oE "$3" | sort | tail -n 1)
  [ "$newest" != "$2" ] || return 0
  printf 'Warning: this is recovery point %s, but %s has newer data.\n' "$2" "$newest" >&2
  printf 'To restore a volume from it: restic --no-lock restore latest --tag %s,VOLUME --target DIR\n' "$newest" >&2
}
"""


def build_restic_restore_script(
    point: RecoveryPoint,
    entries: Mapping[str, VolumeEntry],
    files: Mapping[str, ProjectFile],
    sub_paths: Iterable[tuple[str, str]],
    notes: Iterable[str],
) -> bytes:
    """Return the restore script, which prints `notes` at the end.

    `entries` and `files` are keyed by their paths in the project.
    """
    steps = [["restore", f"{point.id},{entry.name}", path] for path, entry in entries.items()]
    steps += (["set_access", f"{file.mode:o}", f"{file.uid}:{file.gid}", path] for path, file in files.items())
    steps += (["prepare_mount", root, path] for name, path in sub_paths if (root := f"{VOLUMES}/{name}") in entries)
    steps += (["printf", r"%s\n", each] for each in notes)
    steps.append(["warn_of_newer", point.name, point.id, POINT_ID])
    return "\n".join([_START, *map(join, steps), ""]).encode()
