"""Tests the formatting of `btrfs` errors in alerts."""

from runtime.volumes.mirrors.btrfs_processes import build_btrfs_error


def test_an_oversized_attribute_error_names_the_file_and_omits_the_value():
    """The output is that of btrfs-progs 6.2, which receives from a pool with larger metadata blocks."""
    value = "secret failed: secret\nERROR: x" * 200
    output = f"Chroot to /pool\nERROR: lsetxattr a dir/my file user.big={value} failed: No space left on device\n"
    error = build_btrfs_error("receive", 1, output)
    assert "attribute 'user.big' of 'a dir/my file'" in str(error)
    assert ("too large" in str(error), "secret" in str(error), error.blames_stream) == (True, False, False)
