"""Decodes text files in the encodings that editors commonly write: UTF-8 and UTF-16."""

import codecs

MANIFEST_ENDINGS = (".yaml", ".yml", ".json")
_BOMS = ((codecs.BOM_UTF8, "utf-8-sig"), (codecs.BOM_UTF16_LE, "utf-16"), (codecs.BOM_UTF16_BE, "utf-16"))


def decode_file(data: bytes) -> str:
    """Decode `data` as UTF-8, or as UTF-16 if it has a byte-order mark.

    Raises ValueError with the position of the invalid byte.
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
