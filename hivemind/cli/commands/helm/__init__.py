"""Commands for Helm charts and releases.

flags.py         flags of Helm in Go's spelling, and those that Hivemind has no use for
releases.py      ``hivemind helm …``: releases
repositories.py  ``hivemind helm …``: repositories, and charts that are not installed
sources.py       the chart and the values that ``hivemind helm`` commands send
"""
