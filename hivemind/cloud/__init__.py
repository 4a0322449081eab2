"""Cloud machines: provider offerings, and how machines are created, joined and deleted.

machine_controller.py  the leader's controller, which creates and deletes machines, with one task for each
failure_alerts.py      alerts about machines that were not created, never joined or are not deleted, and their causes
pools/                 node pools, which autoscale machines
addresses/             floating IP addresses, which the leader reassigns through the provider's API
user_data.py           the script that a new machine executes at its first boot
progress.py            how a new machine reports its progress to a node, and finds its own address
gateway.py             calls providers on behalf of the API, always on the leader

driver.py             the provider interface, implemented in aws.py, azure.py, digitalocean.py, gcp.py and hetzner.py
driver_cache.py       caches the driver of each provider; credentials.py: obtains its API credentials
error_translation.py  converts timeouts and unreadable provider responses to cloud errors
driver_factory.py     creates the driver of each provider
prices.py             caches the price lists that providers publish separately: aws_prices.py and azure_prices.py
default_os_image.py   chooses a provider's newest Debian image
dry_run.py            simulates a dry run for providers that offer none
http_client.py        the HTTP client for provider APIs, with retries and rate limiting
"""
