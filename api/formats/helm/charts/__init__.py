"""Fetches Helm charts and renders them to Kubernetes objects, as ``helm template`` does.

set_flags.py           parses ``--set`` and its variants
chart_archive.py       unpacks a chart archive into the files that rendering needs
child.py               renders a chart in a child process
dependencies.py        adds the subcharts that a chart lists but does not contain
folder.py              reads a chart's folder, honouring ``.helmignore``
template_functions.py  template functions that behave like Go's where `gotpl` is stricter or slower
repository_index.py    parses a repository's ``index.yaml``
lookup_function.py     implements the template function `lookup_function`
model.py               data types for repositories, chart requests and their results
oci_registry.py        fetches charts from OCI registries, using Helm's reference syntax
rendering.py           renders a chart with the template engine `gotpl`, as ``helm template`` does
repository.py          fetches charts from HTTP and OCI repositories
values_schema.py       validates values against the values.schema.json of a chart and its subcharts
service.py             fetches, searches and renders charts for the API
values.py              decides which subcharts are rendered, and with which values
versions.py            chart versions and constraints: https://semver.org/
"""
