"""Tests that the secrets folder gets an SELinux label that containers may read."""

import ctypes
import errno
from types import SimpleNamespace

import pytest

from runtime.data_mounts import memory_folder

LABEL = "context=system_u:object_r:container_file_t:s0"


@pytest.mark.parametrize("has_selinux", [False, True])
@pytest.mark.parametrize("known", [set(), {"noswap"}, {LABEL}, {"noswap", LABEL}])
def test_the_tmpfs_is_mounted_with_all_options_that_the_kernel_supports(has_selinux, known, tmp_path, monkeypatch):
    mounted = []

    def mount(source, path, kind, flags, options):
        asked = set(options.decode().split(",")) - {"mode=711"}
        if asked - known:
            ctypes.set_errno(errno.EINVAL)
            return -1
        mounted.append(asked)
        return 0

    monkeypatch.setattr(memory_folder, "_libc", SimpleNamespace(mount=mount))
    monkeypatch.setattr(memory_folder, "_SELINUX", tmp_path if has_selinux else tmp_path / "none")
    memory_folder._mount_tmpfs(tmp_path)
    assert mounted == [known if has_selinux else known - {LABEL}]
