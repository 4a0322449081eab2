"""Scans images for vulnerabilities with Trivy, which the operator installs.

trivy           runs the program, unprivileged and with limits
confinement     drops its privileges and network access
cache           the directory in which it finds the databases
database        the databases of vulnerabilities and of Java archives on this node: their age and their updates
packages        keeps the list of packages of each image, so that only the first scan reads the image
report          pure: reads Trivy's reports; `log`: its log
messages        the request for a scan, its report, and its errors
node            `NodeScans`: scans images on this node, and records the results in the cluster
running         scans the images that run, again after each update of the database
gateway         scans on any node that has Trivy
"""
