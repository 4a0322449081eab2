"""Validates ID tokens (OpenID Connect Core 1.0, section 3.1.3.7), and reads their claims. Does no I/O."""

from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Any

import jwt

from api.http.errors import AuthenticationFailed
from consensus.model.login_provider import LoginProvider

Claims = Mapping[str, Any]
CLOCK_SKEW_S = 60
_ALGORITHMS = ("RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "ES384", "ES512", "EdDSA")
"""Only asymmetric algorithms, which prove that the provider's private key signed the token."""
_MAX_SUBJECT_LENGTH = 255


def validate(
    token: str, keys: Sequence[Mapping[str, Any]], provider: LoginProvider, *, nonce: str, now_s: float
) -> Claims:
    """Validate `token` against the provider's JWK set `keys`, and return its claims.

    Raises AuthenticationFailed with the reason.
    """
    try:
        claims = _decode(token, keys, provider)
    except jwt.InvalidIssuerError:
        raise _make_rejection_error(f"its issuer is not {provider.issuer}") from None
    except jwt.InvalidAudienceError:
        raise _make_rejection_error("its audience is not this cluster's client_id") from None
    except jwt.PyJWTError as error:
        raise _make_rejection_error(str(error)[:200]) from None
    has_other_audiences = isinstance(claims["aud"], list) and len(set(claims["aud"])) > 1
    if claims.get("azp", None if has_other_audiences else provider.client_id) != provider.client_id:
        raise _make_rejection_error("its authorized party (azp) is not this cluster's client_id")
    if claims["nonce"] != nonce:
        raise _make_rejection_error("its nonce belongs to another login")
    subject = claims["sub"]
    if not (isinstance(subject, str) and 0 < len(subject) <= _MAX_SUBJECT_LENGTH and subject.isprintable()):
        raise _make_rejection_error(f"its subject is not a text of 1 to {_MAX_SUBJECT_LENGTH} characters")
    _check_time_claims(claims, now_s)
    return claims


def _decode(token: str, keys: Sequence[Mapping[str, Any]], provider: LoginProvider) -> Claims:
    header = jwt.get_unverified_header(token)
    algorithm = header.get("alg")
    if algorithm not in _ALGORITHMS:
        raise _make_rejection_error(
            f"expected one of the algorithms {', '.join(_ALGORITHMS)}, got {str(algorithm)[:20]!r}"
        )
    for key in _load_candidate_keys(keys, header.get("kid"), algorithm):
        with suppress(jwt.InvalidSignatureError):
            claims: Claims = jwt.decode(
                token,
                jwt.Key.load(key.key, algorithm),
                audience=provider.client_id,
                issuer=[provider.issuer],
                # `_check_time_claims` compares with the caller's clock.
                options={
                    "require": ["iss", "sub", "aud", "exp", "iat", "nonce"],
                    "verify_exp": False,
                    "verify_iat": False,
                    "verify_nbf": False,
                },
            )
            return claims
    raise _make_rejection_error("it is not signed by any of the provider's current keys")


def _load_candidate_keys(keys: Sequence[Mapping[str, Any]], key_id: str | None, algorithm: str) -> Iterator[jwt.PyJWK]:
    """Yield the keys that could have made the signature. A JWK set may also hold keys of other types and uses."""
    for key in keys:
        if key_id in (None, key.get("kid")) and key.get("use", "sig") == "sig" and key.get("alg") in (None, algorithm):
            try:
                yield jwt.PyJWK(dict(key), algorithm)
            except jwt.PyJWTError, TypeError, ValueError:
                continue


def _check_time_claims(claims: Claims, now_s: float) -> None:
    expires_s, issued_s, begins_s = claims["exp"], claims["iat"], claims.get("nbf", 0)
    if not all(isinstance(time_s, int | float) for time_s in (expires_s, issued_s, begins_s)):
        raise _make_rejection_error("its times are not numbers")
    if not now_s - CLOCK_SKEW_S < expires_s:
        raise _make_rejection_error("it has expired; check the clocks of the provider and the nodes")
    if not max(issued_s, begins_s) <= now_s + CLOCK_SKEW_S:
        raise _make_rejection_error("it is not valid yet; check the clocks of the provider and the nodes")


def _make_rejection_error(reason: str) -> AuthenticationFailed:
    return AuthenticationFailed(f"the provider's ID token is refused: {reason}")


def find_claim(claims: Claims, name: str) -> object:
    """Return the claim `name`, or None. If no claim has that exact name, dots select nested fields."""
    if name in claims:
        return claims[name]
    value: object = claims
    for part in name.split("."):
        value = value.get(part) if isinstance(value, Mapping) else None
    return value


def read_groups(claims: Claims, name: str) -> frozenset[str]:
    """Return the groups in the claim `name`, which may be a list, a single string, or an object's keys.

    Raises:
        AuthenticationFailed: the provider omitted the groups because there are too many, as Microsoft Entra ID does.
    """
    value = find_claim(claims, name)
    if value is None and find_claim(claims, f"_claim_names.{name}") is not None:
        raise AuthenticationFailed(
            "you have more groups than the provider puts in a token: have it send only the groups of this application"
        )
    # Require a verified address, since many providers accept any. Entra's `xms_edov` means that the domain's owner
    # verified it.
    if name == "email" and claims.get("email_verified", claims.get("xms_edov")) is not True:
        return frozenset()
    values = value if isinstance(value, list | Mapping) else [value]
    return frozenset(each for each in values if isinstance(each, str))


def read_username(claims: Claims, name: str) -> str:
    """Return the user's name: the claim `name`, or else the e-mail address, or else the subject."""
    values = (find_claim(claims, each) for each in (name, "email", "sub"))
    return next(value for value in values if isinstance(value, str) and value and value.isprintable())
