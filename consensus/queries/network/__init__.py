"""Queries about networking: addresses, service endpoints, domains and certificates.

app_availability.py    classifies an app as serving, briefly interrupted or down, and finds the apps that this affects
certificates.py        selects the TLS certificate that serves a domain
domain_health.py       queries about failing or slow domains, and the deployments that may have caused the problems
domains.py             queries about which apps own an HTTP domain, and which nodes serve it
endpoints.py           service discovery: whether a name resolves to a virtual IP, and which replicas get traffic
floating_addresses.py  queries about floating IP addresses: which addresses are allowed, and which nodes may hold them
hostnames.py           stable hostnames for stateful replicas, which are kept when the container is replaced
isolation_needs.py     determines which workloads need their node's firewall rules, and which can run without them
node_addresses.py      detects addresses that point at a node itself: loopback, link-local, metadata and similar
shared_names.py        decides which namespace a name means on a shared network
unserved_domains.py    finds domains saved in a stack's settings that none of its services serves, and suggests fixes
"""
