"""Tests that the fast headers of ordinary files agree with `tarfile` in both directions."""

import io
import random
import tarfile

from runtime.volumes.archives.fast_tar_headers import decode_file_headers, encode_file_headers


def list_header_fields(member):
    return member.name, member.type, member.mode, member.uid, member.gid, member.size, member.mtime


def test_tarfile_reads_the_same_values():
    rng = random.Random(1)
    # A record's length gains a digit at about 90 and 990 characters.
    for length in (1, *range(80, 105), *range(980, 1000), 4000):
        for last in "a ü":
            name, fraction_ns = "./" + "x" * length + last, rng.choice([0, 1, 500_000_000])
            numbers = [rng.choice([0, rng.getrandbits(bits), 2**bits - 1]) for bits in (12, 21, 21, 33, 33)]
            headers = encode_file_headers(name, *numbers[:4], numbers[4] * 10**9 + fraction_ns)
            member = tarfile.TarInfo()
            assert decode_file_headers(headers + b"data", member) == len(headers)
            with tarfile.open(fileobj=io.BytesIO(headers), mode="r:") as tar:
                expected = name, tarfile.REGTYPE, *numbers[:4], float(f"{numbers[4]}.{fraction_ns:09}")
                assert list_header_fields(tar.next()) == list_header_fields(member) == expected


def test_unusual_files_are_left_to_tarfile():
    usual = {"name": "a", "mode": 0o644, "uid": 0, "gid": 0, "size": 0, "mtime_ns": 0}
    for odd in ({"name": "\udcff"}, {"name": "a\nb"}, {"uid": 8**7}, {"gid": -1}, {"size": 8**11}, {"mtime_ns": -1}):
        assert encode_file_headers(**usual | odd) is None


def test_no_damaged_header_is_accepted():
    headers = encode_file_headers("./a", 0o644, 1, 2, 3, 4_000_000_005)
    fraction = headers.index(b".000000005") + 1
    for at in {*range(len(headers))} - {*range(fraction, fraction + 9)}:
        flipped = headers[:at] + bytes([headers[at] ^ 1]) + headers[at + 1 :]
        assert not decode_file_headers(flipped, tarfile.TarInfo())
        assert not decode_file_headers(headers[:at], tarfile.TarInfo())
