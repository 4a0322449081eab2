"""Commands for services, domains, certificates, floating IP addresses and the overlay network.

address.py            ``hivemind address …``: floating IP addresses
certificate.py        ``hivemind certificate …``
certificate_files.py  reads certificates and keys in the formats of other systems
domain.py             ``hivemind domain …``
home_page.py          reports the HTTP status of ``/`` on a newly added domain
overlay.py            ``hivemind overlay …``: the network that connects the containers of all nodes
service.py            ``hivemind service …``
"""
