"""Detects obviously weak passwords, following the rules of NIST SP 800-63B for user-chosen passwords.

The rules cover length, common passwords, repeated and sequential characters, and the names of the user and the service.
No character class is required. The rules apply when a password is set, and never at login.
"""

import string
import unicodedata
from functools import cache
from pathlib import Path

MIN_LENGTH = 8
_SERVICE = "hivemind"
_TOP_COMMON_COUNT = 1000
"""This many passwords from the top of the list are also rejected with a suffix such as ``123!`` or a year."""
_MAX_SUFFIX_LENGTH = 5
_DECORATION = string.digits + string.punctuation + " "
_LOOKALIKES = str.maketrans("@$013", "asoie")
_ROWS = (string.ascii_lowercase, "01234567890", "qwertyuiop", "qwertzuiop", "azertyuiop", "asdfghjkl", "zxcvbnm")
_ADVICE = "a few unrelated words make a good one"


def find_weakness(password: str, username: str) -> str | None:
    """Return why `password` is too weak for this user, or None if it is acceptable.

    The message never quotes the password.
    """
    if len(password) < MIN_LENGTH:
        return f"expected at least {MIN_LENGTH} characters; {_ADVICE}"
    text = _normalise_case(password)
    if _is_common(text):
        return f"expected a password that is not among the most common ones; {_ADVICE}"
    if _is_repetitive(text):
        return f"expected more than repeated or consecutive characters; {_ADVICE}"
    if _is_weak_without_names(text, _normalise_case(username)):
        return f"expected more than the name of the user or of Hivemind with a short or common addition; {_ADVICE}"
    return None


def _normalise_case(text: str) -> str:
    return unicodedata.normalize("NFKC", text).casefold()


@cache
def _load_common_password_ranks() -> dict[str, int]:
    """Return the rank of each common password in the bundled list, starting at 0."""
    words = Path(__file__).with_name("common_passwords.txt").read_text(encoding="utf-8").splitlines()
    return {word: rank for rank, word in enumerate(words)}


def _is_common(text: str) -> bool:
    ranks, stem = _load_common_password_ranks(), text.rstrip(_DECORATION)
    if text in ranks:
        return True
    is_short_ending = len(text) - len(stem) <= _MAX_SUFFIX_LENGTH
    stems = (stem, stem.translate(_LOOKALIKES))
    return is_short_ending and any(ranks.get(each, _TOP_COMMON_COUNT) < _TOP_COMMON_COUNT for each in stems)


def _is_repetitive(text: str) -> bool:
    """Return whether `text` repeats a short or weak part, or consists of at most two sequences.

    Examples of sequences are ``1234`` and ``aaaa``.
    """
    part = text[: (text + text).index(text, 1)]
    if part != text and (len(part) < MIN_LENGTH or _is_common(part) or _is_repetitive(part)):
        return True
    return any(_is_character_sequence(text[:cut]) and _is_character_sequence(text[cut:]) for cut in range(len(text)))


def _is_character_sequence(text: str) -> bool:
    rows = (row * (len(text) // len(row) + 2) for row in (*_ROWS, string.digits))
    return len(set(text)) <= 1 or any(text in row or text[::-1] in row for row in rows)


def _is_weak_without_names(text: str, username: str) -> bool:
    """Return whether `text` is weak once the user's and the service's names are removed.

    Names of one or two letters are ignored, since they occur in any text.
    """
    names = {_SERVICE, username, username[::-1], username.partition("@")[0]}
    rest = text
    for name in sorted((name for name in names if len(name) > 2), key=lambda name: (-len(name), name)):
        rest = rest.replace(name, "")
    if rest == text:
        return False
    return len(rest) < MIN_LENGTH - 1 or _is_common(rest) or _is_repetitive(rest)
