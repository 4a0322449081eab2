"""Tests that masking hides a secret in a log line, and does not reveal a common word by hiding it."""

import pytest

from api.containers.secret_mask import SecretMask


@pytest.mark.parametrize(
    ("value", "line", "shown"),
    [
        ("x7Kp2mQ9\n", "got x7Kp2mQ9, and ax7Kp2mQ9b", "got ***, and a***b"),
        ("p@ss/w0rd", "mysql://app:p%40ss%2Fw0rd@db", "mysql://app:***@db"),
        ("mysql://app:p%40ssw0rd@db/shop", "denied for p@ssw0rd at db", "denied for *** at db"),
        ("-----BEGIN KEY-----\nMIIEvQIBADAN\n", "key: MIIEvQIBADAN", "key: ***"),
        ("postgres", "postgres://postgres:postgres@db/postgres", "postgres://postgres:***@db/postgres"),
        ("postgres", "USER=postgres DB_PASSWORD=postgres", "USER=postgres DB_PASSWORD=***"),
        ("postgres", '{"token": "postgres"} the password is postgres.', '{"token": "***"} the password is ***.'),
        ("postgres", " postgres ", "***"),
        ("postgres", "starting postgres in /var/lib/postgresql", "starting postgres in /var/lib/postgresql"),
        ("5432", "listening on 5432", "listening on 5432"),
        ("a-b", "a-b", "a-b"),
    ],
)
def test_secret_values_in_a_log_line_are_masked(value: str, line: str, shown: str) -> None:
    assert SecretMask([value.encode()]).apply(line.encode()).decode() == shown
