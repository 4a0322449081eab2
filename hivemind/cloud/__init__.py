"""Cloud machines: provider offerings, and how machines are created, joined and deleted.

machines.py      the leader's part: a task for each machine, from the request until it is deleted
failures.py      alerts about machines that were not created, never joined or are not deleted, and their causes
pools/           node pools, which autoscale machines
addresses/       floating addresses that the leader moves at the provider
user_data.py     what a new machine executes at its first boot
progress.py      how it reports to a node, and finds its address
gateway.py       calls providers on behalf of the API, always on the leader

driver.py        the interface to a provider: aws.py, azure.py, digitalocean.py, gcp.py and hetzner.py
drivers.py       builds a driver with its credentials.py; error_translation.py: handles unreadable responses
driver_factory.py  creates the driver of each provider
prices.py        keeps the price lists that providers have beside their API: aws_prices.py and azure_prices.py
images.py        chooses the newest Debian of a provider
dry_run.py       simulates a dry run where the provider has none
requests.py      retries requests as the provider allows
"""
