"""Tests the download of the private interpreter, with the real packages and the system's own Python."""

import json
import os
import platform
import shutil
import subprocess
from datetime import UTC, datetime
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from hivemind.installation import interpreter
from tests.tidy.sources import ROOT

_SYSTEM_PYTHON = "/usr/bin/python3"
downloads = pytest.mark.needs("root", "unshare", _SYSTEM_PYTHON)
_LIST_CAS = """
import ssl
for ca in ssl.create_default_context().get_ca_certs():
    print(ca["subject"][0][0][1])
"""


def write_ca(path, name):
    key, subject = ec.generate_private_key(ec.SECP256R1()), x509.Name.from_rfc4514_string(f"CN={name}")
    start, end = datetime(2020, 1, 1, tzinfo=UTC), datetime(2100, 1, 1, tzinfo=UTC)
    builder = x509.CertificateBuilder(subject, subject, key.public_key(), 1, start, end)
    certificate = builder.add_extension(x509.BasicConstraints(True, None), True).sign(key, hashes.SHA256())
    path.write_bytes(certificate.public_bytes(serialization.Encoding.PEM))


def test_the_lock_pins_the_required_python_for_each_processor():
    version = (ROOT / ".python-version").read_text().strip()
    lock = json.loads(interpreter.LOCK.read_bytes())
    assert set(lock) == {"x86_64", "aarch64"}
    for packages in lock.values():
        assert len([path for path in packages if f"/python-{version}." in path]) == 1


@downloads
def test_a_moved_interpreter_trusts_the_cas_of_the_system_or_of_the_variable(tmp_path):
    subprocess.run([_SYSTEM_PYTHON, "-I", interpreter.__file__, "--into", tmp_path / "first"], check=True)
    python = (tmp_path / "first").rename(tmp_path / "moved") / "bin/python3"
    (tmp_path / "store").mkdir()
    write_ca(tmp_path / "store/ca-certificates.crt", "company")
    write_ca(tmp_path / "own.pem", "own")

    def list_cas(**variables):
        script = 'mount --bind "$0" /etc/ssl/certs && exec "$@"'
        command = ["unshare", "--mount", "sh", "-c", script, tmp_path / "store", python, "-I", "-S", "-c", _LIST_CAS]
        return subprocess.check_output(command, env={"PATH": os.environ["PATH"], **variables}, text=True).split()

    assert list_cas() == ["company"]
    assert list_cas(SSL_CERT_FILE=str(tmp_path / "own.pem")) == ["own"]
    assert sorted(os.listdir(tmp_path)) == ["moved", "own.pem", "store"]


@downloads
def test_a_package_with_another_hash_is_refused(tmp_path):
    for source in Path(interpreter.__file__).parent.glob("interpreter*"):
        shutil.copy(source, tmp_path)
    first = next(iter(json.loads(interpreter.LOCK.read_bytes())[platform.machine()]))
    (tmp_path / interpreter.LOCK.name).write_text(json.dumps({platform.machine(): {first: "0" * 64}}))
    command = [_SYSTEM_PYTHON, "-I", tmp_path / "interpreter.py", "--into", tmp_path / "downloads/python"]
    done = subprocess.run(command, capture_output=True, text=True)
    assert (done.returncode, "hash mismatch" in done.stderr.lower()) == (1, True), done.stderr
    assert done.stderr.startswith("Python cannot be downloaded: ")
    assert not list((tmp_path / "downloads").iterdir())
