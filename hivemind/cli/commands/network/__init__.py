"""Commands for services, domains, certificates, floating addresses and the overlay.

address.py            ``hivemind address …``: floating addresses
certificate.py        ``hivemind certificate …``
certificate_files.py  reads certificates and keys in the formats of other systems
domain.py             ``hivemind domain …``
home_page.py          reports the status of ``/`` for a new domain
overlay.py            ``hivemind overlay …``: the network that connects the containers of all nodes
service.py            ``hivemind service …``
"""
