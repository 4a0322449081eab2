"""Helm chart repositories and releases.

charts/          fetches charts and renders them to Kubernetes objects, as ``helm template`` does
changes.py       executes a release change: pre-hooks, objects, then post-hooks
decrypted.py     the objects of a release that decrypted values turn into secrets
hiding.py        hides the values of a release's Secrets in responses
masking.py       masks known secrets in texts and documents
hooks.py         the hooks of a chart, and the order in which they run
keeping.py       objects that outlive a release
releases.py      releases and their revisions, each release stored as a secret
repositories.py  chart repositories
secrets.py       secrets that hold repositories and releases, as Helm stores its releases in Kubernetes
sources.py       finds the chart that a request names, and renders it
waiting.py       waits for the jobs of hooks, and for the apps of a release
"""
