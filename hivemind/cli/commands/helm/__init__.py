"""Commands for Helm charts and releases.

flags.py         accepts Helm's Go-style flag syntax, and ignores or rejects unsupported flags
releases.py      ``hivemind helm …``: the commands for releases
repositories.py  ``hivemind helm …``: the commands for repositories, and for charts that are not installed
sources.py       builds the chart and the values that ``hivemind helm`` commands send to the API
"""
