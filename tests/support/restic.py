"""Stock restic, and trees of files for comparing restores."""

import hashlib
import json
import os
import random
import stat
import struct
import subprocess
from pathlib import Path

from tests.support.repositories import PASSPHRASE

NAMES = (
    *(
        b"plain",
        b"with space",
        b'quo"te',
        b"back\\slash",
        b"\\x41",
        b"new\nline",
        b"tab\t\x01\x7f",
        b"\xff\xfe",
        b"a\xc3",
    ),
    *("Grüße 😀".encode(), "\ue000".encode(), "e\u0301\u2028<&>".encode(), b"-", b"...", b"n" * 255, b"volume", b"a.b"),
)
_ACL = struct.pack("<I" + "HHi" * 5, 2, 1, 6, -1, 2, 4, 1234, 4, 4, -1, 16, 4, -1, 32, 0, -1)
_CAPABILITY = struct.pack("<5I", 0x2000001, 1 << 10, 0, 0, 0)


def run_restic(repository: Path, *arguments: object, passphrase: str = PASSPHRASE) -> str:
    """Return its output. `HIVEMIND_TEST_RESTIC` selects another version than the installed one."""
    program = os.environ.get("HIVEMIND_TEST_RESTIC", "restic")
    command = [program, "--repo", str(repository), "--no-cache", "--no-lock", *map(str, arguments)]
    environment = os.environ | {"RESTIC_PASSWORD": passphrase}
    done = subprocess.run(command, env=environment, capture_output=True, text=True, errors="replace", check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def restore_with_restic(repository: Path, point_id: str, volume: str, target: Path) -> Path:
    """Return the restored volume, or dump."""
    (snapshot,) = json.loads(run_restic(repository, "snapshots", "--json", "--tag", f"{point_id},{volume}"))
    run_restic(repository, "restore", snapshot["id"], "--target", target)
    (restored,) = target.iterdir()
    return restored


def generate_tree(root: Path, rng: random.Random, depth: int = 2) -> None:
    """Create a directory with every kind of file, name and metadata. Only root gets owners and devices."""
    root.mkdir()
    is_root, files = os.geteuid() == 0, list[Path]()
    kinds = ["file", "empty", "pages", "sparse", "link", "hard link", "pipe", "device", "directory", "directory"]
    kinds += rng.choices(kinds[:8], k=len(NAMES) - len(kinds))
    for name, kind in zip(rng.sample(NAMES, len(NAMES)), kinds, strict=True):
        path = root / os.fsdecode(name)
        if kind == "directory" and depth > 1:
            generate_tree(path, rng, depth - 1)
            continue
        if kind == "directory":
            path.mkdir()
        elif kind == "link":
            path.symlink_to(rng.choice(["/etc/passwd", "../missing", 'a"\\\n ü']))
        elif kind == "hard link":
            path.hardlink_to(rng.choice(files))
        elif kind == "device" and is_root:
            os.mknod(path, rng.choice([stat.S_IFCHR, stat.S_IFBLK]), os.makedev(300, 70_000))
        elif kind in ("pipe", "device"):
            os.mkfifo(path)
        else:
            files.append(path)
            _write_file(path, kind, rng)
        _set_metadata(path, rng)
    _set_metadata(root, rng)


def write_disk_image(path: Path, rng: random.Random) -> None:
    """Create a file with data, holes and a preallocated extent, as `mkfs.ext4` does."""
    with path.open("wb") as file:
        file.truncate(2 << 20)
        os.posix_fallocate(file.fileno(), 0, 1 << 20)
        for at in range(0, 1 << 20, 1 << 17):
            os.pwrite(file.fileno(), rng.randbytes(100), at + rng.randrange(1 << 16))


def list_regular_files(root: Path) -> list[Path]:
    return [each for each in sorted(root.rglob("*")) if stat.S_ISREG(each.lstat().st_mode)]


def evict_from_page_cache(root: Path) -> None:
    for path in list_regular_files(root):
        with path.open("rb") as file:
            os.fdatasync(file.fileno())
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def change_tree(root: Path, rng: random.Random) -> None:
    """Make one random change to a generated tree."""
    path = rng.choice(list_regular_files(root))
    new, before = path.with_name(rng.randbytes(4).hex()), path.stat()
    match rng.choice(["write", "truncate", "allocate", "image", "metadata", "attribute", "link", "move", "replace"]):
        case "write":
            with path.open("r+b") as file:
                os.pwrite(file.fileno(), rng.randbytes(1), rng.randrange(before.st_size + 1))
            os.utime(path, ns=(before.st_atime_ns, before.st_mtime_ns))
        case "truncate":
            os.truncate(path, rng.choice([0, 5000, 1 << 20]))
        case "allocate":
            with path.open("r+b") as file:
                os.posix_fallocate(file.fileno(), rng.choice([0, 1 << 19]), 1 << 18)
        case "image":
            write_disk_image(new, rng)
        case "metadata":
            _set_metadata(rng.choice([path, path.parent]), rng)
        case "attribute":
            os.setxattr(path, "user.changed", rng.randbytes(4))
        case "link":
            (root / new.name).hardlink_to(path)
        case "move":
            rng.choice([path, *[path.parent] * (path.parent != root)]).rename(root / new.name)
        case "replace":
            path.unlink()
            generate_tree(path, rng, 1) if rng.randrange(2) else path.symlink_to(new.name)


def _write_file(path: Path, kind: str, rng: random.Random) -> None:
    with path.open("wb") as file:
        if kind == "sparse":
            file.seek(rng.choice([0, 70_000, 600_000]))
            file.write(rng.randbytes(5000))
            file.truncate(rng.choice([700_001, 1 << 20]))
        elif kind == "pages":
            file.write(rng.randbytes(40_960) + bytes(98_304) + b"text" * 1024)
        elif kind == "file":
            file.write(rng.randbytes(rng.choice([1, 511, 3000])) * rng.choice([1, 400]))


def _set_metadata(path: Path, rng: random.Random) -> None:
    is_root, mode = os.geteuid() == 0, path.lstat().st_mode
    if is_root:
        os.chown(path, rng.choice([0, 999, 3_000_000_000]), rng.choice([0, 70_000]), follow_symlinks=False)
    if not stat.S_ISLNK(mode):
        path.chmod(rng.choice([0o700, 0o755, 0o4750, 0o2775, 0o1777, *[0o400, 0] * is_root]))
    if stat.S_ISREG(mode) or stat.S_ISDIR(mode):
        choices = {"user.a=b%": b"\0\xff", "user.empty": b"", "system.posix_acl_access": _ACL}
        choices |= {"system.posix_acl_default": _ACL} if stat.S_ISDIR(mode) else {"security.capability": _CAPABILITY}
        for name in rng.sample(sorted(choices), rng.randrange(3)):
            if is_root or name.startswith("user."):
                os.setxattr(path, name, choices[name])
    time_ns = rng.choice([0, -86_400_000_000_001, 1_234_567_890_123_456_789, 2**32 * 10**9])
    os.utime(path, ns=(time_ns, time_ns), follow_symlinks=False)


def describe_tree(root: Path) -> dict[str, tuple[object, ...]]:
    """Return all that a restore must keep, by path. A hard link is described by its first name."""
    described, firsts = dict[str, tuple[object, ...]](), dict[int, str]()
    for path in [root, *sorted(root.rglob("*"))]:
        status, name = path.lstat(), str(path.relative_to(root))
        contents: object = os.readlink(path) if stat.S_ISLNK(status.st_mode) else status.st_rdev
        if stat.S_ISREG(status.st_mode):
            contents = hashlib.sha256(path.read_bytes()).hexdigest()
        names = os.listxattr(path, follow_symlinks=False)
        attributes = {each: os.getxattr(path, each, follow_symlinks=False) for each in names}
        numbers = oct(status.st_mode), status.st_uid, status.st_gid, status.st_mtime_ns
        described[name] = (*numbers, contents, attributes, firsts.setdefault(status.st_ino, name))
    return described
