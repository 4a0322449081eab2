"""Helm chart repositories and releases.

charts/              fetches charts and renders them to Kubernetes objects, as ``helm template`` does
decrypted_values.py  stores the objects that contain decrypted values as secrets
secret_redaction.py  redacts the values of a release's Secrets in API responses
masking.py           masks known secrets in strings and documents
hooks.py             a chart's hooks, and the order in which they run
resource_policy.py   objects that are kept when a release is deleted
releases.py          releases and their revisions; each release is stored as a secret
repositories.py      chart repositories
storage_secrets.py   the secrets that store repositories and releases, as Helm does in Kubernetes
chart_sources.py     finds and renders the chart that a request names
waiting.py           waits for hook jobs, and for a release's apps
"""
