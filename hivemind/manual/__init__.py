"""The manual, which nodes serve at ``/docs`` and ``hivemind help`` prints. Its pages are in hivemind/docs.

pages.py     loads the pages, grouped by guide, and the redirects from old addresses
markdown.py  parses their Markdown into headings, links and plain text
search.py    finds the pages that mention a term
site.py      builds the web site: the pages as HTML, and the search index
terminal.py  renders pages as text for terminals
static/      the web site's CSS and search script; no build step, no external resources
"""
