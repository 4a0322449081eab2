"""Helm: repositories of charts, and the releases that were installed from them.

charts.py        what the API needs to render charts; hivemind/helm implements it
secrets.py       repositories and releases are secrets; repositories.py, releases.py: what these hold
sources.py       finds the chart that a request names, and renders it
hooks.py         the steps of a change, in Helm's order
hiding.py        hides the values of Secrets in answers
keeping.py       objects that outlive their release
changes.py       carries a change out, step by step; waiting.py: waits for hooks and apps
"""
