"""Scans images for vulnerabilities with Trivy, which the operator installs.

trivy               runs Trivy, unprivileged and with resource limits
sandbox             drops Trivy's privileges and network access
trivy_cache_dir     builds the cache directory in which Trivy finds its databases
trivy_databases     keeps this node's vulnerability and Java databases up to date
package_list_cache  caches each image's package list, so that only the first scan reads the image
archive_check       refuses an image's archive that lacks layers
report              pure: parses Trivy's reports; `trivy_log`: parses its log
messages            scan requests and reports
node_scanner        `NodeImageScanner`: scans images on this node, and records the results in the cluster
running_images      scans the images of running containers, and rescans them after each database update
scan_dispatch       sends a scan to any node that has Trivy
"""
