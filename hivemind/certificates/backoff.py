"""Backoff for failed certificate orders, designed to stay within the rate limits of Let's Encrypt.

The limits are those of https://letsencrypt.org/docs/rate-limits/. Each allows a burst, and then a steady rate:

| limit | burst | then one per |
| failed validations of a name | 5 | 12 minutes |
| failed validations of a name in a row, after which a person must unpause it | 1,152 | a day |
| certificates of a name | 5 | 34 hours |
| new orders of an account | 300 | 36 seconds |
| new accounts of an address | 10 | 18 minutes |
"""

from msgspec import Struct

from consensus.model.certificate import Certificate

_CERTIFICATE_INTERVAL_S = 34 * 3600.0
_FEW_FAILING = 20
"""While at most this many domains are failing, their retries are not spread out over time.

Five failures of each such domain use a third of the account's burst limit for new orders.
"""


class OrderTiming(Struct, frozen=True, kw_only=True):
    """The retry and polling intervals for certificate orders.

    Attributes:
        retry_s, last_retry_s: the initial and the maximum backoff of a domain after a failure. Each delay is four times
            the previous one.
        urgent_retry_s: the backoff around the time at which a certificate expires.
        order_interval_s: the mean time between retried orders across all domains, if many are failing. It leaves half
            of the account's order limit for new domains.
        limited_s: how long all new orders pause after the server has rate-limited one.
        renewal_info_s: how often to fetch the server's renewal advice, as RFC 9773 recommends.
    """

    retry_s: float = 60.0
    last_retry_s: float = 86_400.0
    urgent_retry_s: float = 900.0
    order_interval_s: float = 72.0
    limited_s: float = 60.0
    renewal_info_s: float = 6 * 3600.0

    def pause_s(self, failures: int, *, left_s: float | None = None, failing: int = 0) -> float:
        """Return the backoff delay after a failure.

        Args:
            failures: the number of consecutive failures, including this one.
            left_s: the time until the domain's certificate expires, which is negative after expiry. None if it has no
                certificate.
            failing: how many domains need a new order after a failure.
        """
        pause_s = min(self.last_retry_s, self.retry_s * 4.0 ** min(failures - 1, 20))
        if left_s is not None:
            pause_s = min(pause_s, max(self.urgent_retry_s, abs(left_s) / 2))
        return max(pause_s, failing * self.order_interval_s) if failing > _FEW_FAILING else pause_s


FAST_TIMING = OrderTiming(retry_s=1.0, order_interval_s=0.1, limited_s=1.0)
"""Short intervals, for clusters that run on a single machine."""


def compute_earliest_renewal_s(row: Certificate) -> float:
    """Return the earliest Unix time at which an ACME certificate may be renewed automatically.

    This prevents a renewal loop: a clock that is ahead, or a server that always advises renewal, makes every new
    certificate look old. A user can still request an earlier renewal.
    """
    assert row.issued is not None
    return row.updated_at_s + min(_CERTIFICATE_INTERVAL_S, (row.issued.not_after_s - row.issued.not_before_s) / 3)
