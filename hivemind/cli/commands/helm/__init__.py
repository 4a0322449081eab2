"""Commands for Helm charts and releases.

flags.py         Helm's flags in Go's spelling, and those that Hivemind ignores
releases.py      ``hivemind helm …``: releases
repositories.py  ``hivemind helm …``: repositories, and charts that are not installed
sources.py       the chart and the values that ``hivemind helm`` commands send
"""
