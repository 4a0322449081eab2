"""Machines at cloud providers: what they offer, and how machines are created, become nodes and are deleted.

machines.py      the leader's part: a task for each machine, from the request until it is deleted
failures.py      alerts about machines that were not created, never joined or are not deleted, and their causes
pools/           as many machines as containers need
addresses/       floating addresses that the leader moves at the provider
user_data.py     what a new machine executes at its first boot
progress.py      how it reports to a node, and finds its address
gateway.py       asks providers for the API, always on the leader

driver.py        the interface to a provider: aws.py, azure.py, digitalocean.py, gcp.py and hetzner.py
drivers.py       makes a driver with its credentials.py; guarded.py: for answers that it cannot read
prices.py        keeps the price lists that providers have beside their API: aws_prices.py and azure_prices.py
images.py        chooses the newest Debian of a provider
rehearsal.py     checks a request where the provider cannot
requests.py      repeats requests as the provider allows
"""
