"""The manual, as nodes serve it at ``/docs`` and ``hivemind help`` prints it. Its pages are in hivemind/docs.

pages.py     the pages, by guide, and the redirects from former addresses
markdown.py  their Markdown: headings, links and plain text
search.py    the pages about a term
site.py      the files of the web site: the pages as HTML, and the data of its search
terminal.py  pages as text for terminals
static/      the style and the search of the web site; no build step, no external resources
"""
