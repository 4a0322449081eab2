"""The exception raised when an nftables operation fails."""


class NftError(Exception):
    """The kernel or the nft command rejected a request, or is not available."""
