"""Fetches charts and renders them to Kubernetes objects, as ``helm template`` does.

assignments.py   values that are set one by one, as by ``--set``
chart.py         Helm charts: archives as the files that rendering needs
child.py         renders a chart in a child process
dependencies.py  adds the subcharts that a chart lists, but does not contain
folder.py        the files of a chart's folder, without those that ``.helmignore`` names
functions.py     template functions that behave like Go's where `gotpl` is stricter or slower
index.py         the ``index.yaml`` of a repository
lookup.py        the results of the template function `lookup`
model.py         repositories, requests for charts and their results, as values
registry.py      finds charts in OCI registries by the references that Helm takes
rendering.py     renders a chart with the template engine `gotpl`, as ``helm template`` does
repository.py    fetches charts from HTTP and OCI repositories
schema.py        checks values against the values.schema.json of a chart and its subcharts
service.py       fetches, searches and renders charts for the API
values.py        which subcharts are rendered, and with which values
versions.py      versions of charts: https://semver.org/
"""
