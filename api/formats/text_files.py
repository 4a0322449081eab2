"""Decodes text files in the encodings that editors write."""

from __future__ import annotations

import codecs

MANIFEST_ENDINGS = (".yaml", ".yml", ".json")
_BOMS = ((codecs.BOM_UTF8, "utf-8-sig"), (codecs.BOM_UTF16_LE, "utf-16"), (codecs.BOM_UTF16_BE, "utf-16"))


def decode_file(data: bytes) -> str:
    """Return the text in `data`, which is UTF-8, or UTF-16 with a byte-order mark.

    Raises ValueError, with the position.
    """
    encoding = next((name for bom, name in _BOMS if data.startswith(bom)), "utf-8")
    try:
        text = data.decode(encoding)
        position = text.find("\0")
    except UnicodeDecodeError as error:
        text, position = "", error.start
    if position >= 0:
        raise ValueError(
            f"byte {position + 1} is not UTF-8 text; save the file as UTF-8, or as UTF-16 with a byte-order mark"
        )
    return text
