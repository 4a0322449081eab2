"""Cloud machines: provider offerings, and how machines are created, joined and deleted.

machines.py      runs a task on the leader for each machine, from its request until its deletion
failures.py      alerts about machines that were not created, never joined or are not deleted, and their causes
pools/           node pools, which autoscale machines
addresses/       floating addresses that the leader moves at the provider
user_data.py     the script that a new machine executes at its first boot
progress.py      how a new machine reports its progress to a node, and finds its own address
gateway.py       calls providers on behalf of the API, always on the leader

driver.py        the interface to a provider: aws.py, azure.py, digitalocean.py, gcp.py and hetzner.py
drivers.py       builds a driver with its credentials.py; error_translation.py: handles unreadable responses
driver_factory.py  creates the driver of each provider
prices.py        caches the price lists that providers publish separately: aws_prices.py and azure_prices.py
images.py        chooses a provider's newest Debian image
dry_run.py       simulates a dry run where the provider has none
requests.py      retries requests as the provider allows
"""
