"""Scans images for vulnerabilities with Trivy, which the operator installs.

trivy           runs Trivy, unprivileged and with resource limits
confinement     drops Trivy's privileges and network access
cache           builds the cache directory in which Trivy finds its databases
database        keeps this node's vulnerability and Java databases up to date
packages        caches each image's package list, so that only the first scan reads the image
report          pure: parses Trivy's reports; `log`: parses its log
messages        scan requests, reports and errors
node            `NodeScans`: scans images on this node, and records the results in the cluster
running_images  scans the images of running containers, and rescans them after each database update
gateway         sends a scan to any node that has Trivy
"""
