"""Find the foreign architectures that this machine's kernel can emulate (binfmt_misc with qemu-user-static)."""

from pathlib import Path

from consensus.model.architecture import normalize_architecture

BINFMT = Path("/proc/sys/fs/binfmt_misc")
_PREFIX = "qemu-"


def emulated_architectures(folder: Path = BINFMT) -> list[str]:
    """Return the emulated architectures, named as in images. Empty if the kernel has no binfmt_misc."""
    architectures = set()
    for entry in sorted(folder.glob(f"{_PREFIX}*")):
        try:
            enabled = entry.read_text(errors="replace").startswith("enabled")
        except OSError:
            continue
        if enabled:
            architectures.add(normalize_architecture(entry.name.removeprefix(_PREFIX)))
    return sorted(architectures)
