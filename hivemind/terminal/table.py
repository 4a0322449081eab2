"""Lay out text in columns, using the display width of characters in a terminal. Does no I/O.

It formats ten thousand rows in 0.1 s. rich's tables look the same, but take eight seconds.
"""

import re
from collections.abc import Iterator, Sequence
from itertools import zip_longest

lazy from rich.cells import cell_len

_CONTROL = re.compile(r"[\x00-\x09\x0b-\x1f\x7f-\x9f]")
_NARROW = re.compile("[ -~°-ʯ‘-…▀-▟]*")
"""Matches text that is known to be single-width: ASCII, accented letters, quotation marks and graph bars.

For other characters, rich determines the width.
"""
_MAX_WORD_WIDTH = 40
_MAX_CELL_LINES = 4
"""Roughly how many lines a cell may wrap to before its column is dropped."""
_WORDS = re.compile(r"\S+\s*|\s+")


def compute_column_widths(rows: Sequence[Sequence[str]], room: int | None) -> list[int]:
    """Return the column widths: those of the widest cells, shrunk if necessary to fit a total of `room`.

    A column becomes narrower than its longest word only if the words would not fit otherwise.
    """
    widths = [max(map(_measure_widest_line, column)) for column in zip(*rows, strict=True)]
    if room is None or sum(widths) <= room:
        return widths
    words = _measure_word_widths(rows)
    if sum(words) > room:
        return _shrink_widest_columns(widths, room)
    return next(
        shrunk
        for most in range(room, -1, -1)
        if sum(shrunk := [max(word, min(width, most)) for word, width in zip(words, widths, strict=True)]) <= room
    )


def choose_columns_that_fit(rows: Sequence[Sequence[str]], width: int, gap: int) -> list[int]:
    """Return the indexes of the columns that fit in `width`, with `gap` spaces between them.

    A column fits if no word or header must be broken, and no cell wraps to many lines. Empty columns are dropped first,
    then those on the right. The first column is always kept. The first of `rows` holds the headers.
    """
    least = [
        max(
            word,
            measure_display_width(column[0]),
            min(_MAX_WORD_WIDTH, max(map(_measure_widest_line, column)) // _MAX_CELL_LINES),
        )
        for word, column in zip(_measure_word_widths(rows), zip(*rows, strict=True), strict=True)
    ]
    empty = {place for place, column in enumerate(zip(*rows[1:], strict=True)) if set(column) == {"-"}}
    kept = list(range(len(least)))
    while len(kept) > 1 and sum(least[place] + gap for place in kept) - gap > width:
        kept.remove(max(kept[1:], key=lambda place: (place in empty, place)))
    return kept


def _measure_word_widths(rows: Sequence[Sequence[str]]) -> list[int]:
    """Return the width of each column's longest word, capped at `_MAX_WORD_WIDTH`. Longer words may be broken."""
    return [
        min(_MAX_WORD_WIDTH, max(max(map(measure_display_width, cell.split()), default=0) for cell in column))
        for column in zip(*rows, strict=True)
    ]


def lay_out_row(row: Sequence[str], widths: Sequence[int]) -> list[list[str]]:
    """Return the cells of each printed line of a row, padded to `widths`. A wrapped cell spans several lines."""
    padded = [cell.ljust(width) for cell, width in zip(row, widths, strict=True)]
    text = "".join(padded)
    if text.isascii() and "\n" not in text and len(text) == sum(widths):
        return [padded]
    columns = [
        [part for line in cell.split("\n") for part in _wrap_line(line, width)]
        for cell, width in zip(row, widths, strict=True)
    ]
    return [
        [part + " " * (width - measure_display_width(part)) for part, width in zip(parts, widths, strict=True)]
        for parts in zip_longest(*columns, fillvalue="")
    ]


def escape_control_characters(text: str) -> str:
    """Escape control characters, which could move the cursor or change colours. Tabs become spaces."""
    if text.isprintable():
        return text
    return _CONTROL.sub(lambda match: " " if match[0] == "\t" else ascii(match[0])[1:-1], text)


def measure_display_width(text: str) -> int:
    """Return the display width of `text`.

    Most East Asian characters count as two, and combining accents as zero.
    """
    if text.isascii() or _NARROW.fullmatch(text):
        return len(text)
    return cell_len(text)


def _measure_widest_line(cell: str) -> int:
    return max(map(measure_display_width, cell.split("\n"))) if "\n" in cell else measure_display_width(cell)


def _shrink_widest_columns(widths: list[int], room: int) -> list[int]:
    """Shrink the widest columns until all fit into `room`. Each keeps a width of at least 1."""
    if sum(widths) <= room:
        return widths
    kept = 0
    for place, width in enumerate(ordered := sorted(widths)):
        share = max(1, (room - kept) // (len(ordered) - place))
        if width > share:
            return [min(each, share) for each in widths]
        kept += width
    return widths


def _wrap_line(line: str, width: int) -> Iterator[str]:
    """Break `line` between words, and within words that are too long."""
    if measure_display_width(line) <= width:
        yield line
        return
    kept = ""
    for word in _WORDS.findall(line):
        if kept and measure_display_width(kept + word.rstrip()) > width:
            yield kept.rstrip()
            kept = ""
        while measure_display_width(word.rstrip()) > width:
            head = _take_fitting_prefix(word, width)
            yield head
            word = word[len(head) :]
        kept += word
    yield kept.rstrip()


def _take_fitting_prefix(word: str, width: int) -> str:
    """Return the longest prefix of `word` that fits into `width`, but at least one character."""
    end = 1
    while end < len(word) and measure_display_width(word[: end + 1]) <= width:
        end += 1
    return word[:end]
