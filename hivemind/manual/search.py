"""Search the manual for a term, for ``hivemind help``. The web site's search is in static/manual.js."""

import re

from hivemind.manual.pages import load_pages


def search_titles_and_descriptions(term: str) -> list[str]:
    """Return the topics whose title or description contains the term, with title matches first."""
    pattern = _compile_search_pattern(term)
    found = [page for page in load_pages() if pattern.search(f"{page.title}, {page.about}")]
    return [page.topic for page in sorted(found, key=lambda page: not pattern.search(page.title))]


def search_page_text(term: str) -> list[str]:
    """Return the topics whose text has the term, or else each of its words, with the most matches first."""
    return _rank_pages([term]) or _rank_pages(re.split(r"[\s-]+", term.strip(" -")))


def _rank_pages(terms: list[str]) -> list[str]:
    patterns = [_compile_search_pattern(each) for each in terms]
    found = ((page.topic, min(len(each.findall(page.text)) for each in patterns)) for page in load_pages())
    counts = {topic: count for topic, count in found if count}
    return sorted(counts, key=lambda topic: -counts[topic])


def _compile_search_pattern(term: str) -> re.Pattern[str]:
    """Match the term, its plural and its gerund, whether its words are hyphenated, separate or joined."""
    letters = r"[\s-]*".join(map(re.escape, re.sub(r"[\s-]", "", term) or term))
    return re.compile(rf"\b{letters}(?:s|ing)?\b", re.IGNORECASE)
