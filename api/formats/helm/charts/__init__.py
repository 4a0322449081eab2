"""Fetches Helm charts and renders them to Kubernetes objects, as ``helm template`` does.

assignments.py   parses ``--set`` and its variants
chart.py         unpacks a chart archive into the files that rendering needs
child.py         renders a chart in a child process
dependencies.py  adds the subcharts that a chart lists but does not contain
folder.py        reads a chart's folder, honouring ``.helmignore``
functions.py     template functions that behave like Go's where `gotpl` is stricter or slower
index.py         parses a repository's ``index.yaml``
lookup.py        implements the template function `lookup`
model.py         data types for repositories, chart requests and their results
registry.py      fetches charts from OCI registries, using Helm's reference syntax
rendering.py     renders a chart with the template engine `gotpl`, as ``helm template`` does
repository.py    fetches charts from HTTP and OCI repositories
schema.py        validates values against the values.schema.json of a chart and its subcharts
service.py       fetches, searches and renders charts for the API
values.py        decides which subcharts are rendered, and with which values
versions.py      chart versions and constraints: https://semver.org/
"""
