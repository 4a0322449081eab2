"""Decides which TLS certificates the leader must obtain or renew, and when."""

from collections.abc import Sequence

from msgspec import Struct
from msgspec.structs import replace

from consensus.commands import DeleteCertificate, RaiseAlert, RequestCertificate, ResolveAlert
from consensus.log.feature_levels import CERTIFICATE_DIRECTORIES
from consensus.model.certificate import Certificate, Source
from consensus.model.domain_settings import OWN_CA, DomainSettings
from consensus.model.namespace import strip_namespace
from consensus.model.setting import read_settings_section
from consensus.queries.network.certificates import CertificateIndex, map_desired_domains
from consensus.store import secondary_indexes
from consensus.store.persistent_map import Map
from consensus.store.state import State
from hivemind.certificates import alerts
from hivemind.certificates.acme_server_change import is_from_another_acme_server, is_staging_acme_server
from hivemind.certificates.backoff import compute_earliest_renewal_s
from hivemind.certificates.public_names import is_public_address, is_public_domain
from runtime.supervision.error_boundary import leave_out_failing

_SECTION = "domains."
_ADDRESS_PROFILE = "shortlived"
"""The only profile in which Let's Encrypt issues certificates for IP addresses."""
_NEVER = float("inf")
_FUTURE_TOLERANCE_S = 60.0
"""The tolerance for future timestamps. A time further ahead than this came from a wrong clock."""


_Command = RequestCertificate | DeleteCertificate | RaiseAlert | ResolveAlert


class CertificatePlan(Struct, frozen=True, kw_only=True):
    """The leader's pending work on certificates.

    Attributes:
        commands: Raft commands that request certificates for new routes, delete expired certificates that no route
            needs, and raise or resolve alerts.
        due: the keys of the certificates to obtain or renew now.
        next_s: the Unix time at which more work becomes due.
    """

    commands: Sequence[_Command]
    due: Sequence[str]
    next_s: float


def list_plan_inputs(state: State) -> tuple[object, ...]:
    """Return the parts of the state on which the certificate plan depends. Compare them by identity."""
    return (
        state.certificates,
        state.list_terms(secondary_indexes.APPS_BY_TLS),
        state.settings,
        state.acme_accounts,
        state.cluster,
    )


def plan_certificates(state: State, now_s: float) -> CertificatePlan:
    """Plan the certificate work for all domains, skipping any domain that causes an unexpected error.

    `now_s` is Unix time.
    """

    def plan_for(domains: Sequence[str]) -> CertificatePlan:
        if len(domains) == len(state.apps_by_domain):
            return _plan_all_domains(state, now_s)
        return _plan_all_domains(
            replace(state, apps_by_domain=Map({each: state.apps_by_domain[each] for each in domains})), now_s
        )

    return leave_out_failing("domain", state.apps_by_domain, plan_for)


def _plan_all_domains(state: State, now_s: float) -> CertificatePlan:
    settings, changed_s = read_settings_section(state.settings, DomainSettings), _settings_changed_at_s(state)
    choice = CertificateIndex(state.certificates)
    domains = map_desired_domains(state, choice)
    commands: list[_Command] = [*alerts.plan_certificate_alerts(state, choice, now_s)]
    times: dict[str, float] = {}
    for domain, namespace in sorted(domains.items()):
        key = choice.find_auto_certificate(domain)
        if key is None:
            commands.append(RequestCertificate(domain, namespace, choose_issuer(domain, settings)))
        else:
            times[key] = _compute_renewal_due_s(state, state.certificates[key], settings, changed_s, now_s)
    for key, row in sorted(state.certificates.items()):
        if row.source != "uploaded" and key not in times:
            # Keep an unused certificate until it expires, because its app may return, and CAs rate-limit new
            # certificates.
            end_s = 0.0 if row.issued is None else row.issued.not_after_s
            if end_s <= now_s:
                commands.append(DeleteCertificate(key))
            times[key] = max(end_s, now_s + 1.0)
    due = [key for key, at_s in times.items() if at_s <= now_s]
    next_s = min((at_s for at_s in times.values() if at_s > now_s), default=_NEVER)
    return CertificatePlan(
        commands=commands,
        due=due,
        next_s=min(next_s, alerts.find_next_alert_time_s(state.certificates.values(), now_s)),
    )


def choose_issuer(domain: str, settings: DomainSettings) -> Source:
    """Return who should issue the certificate of `domain`: an ACME server, or the cluster's own CA.

    A custom ACME server may issue certificates for any name, including private ones.
    """
    if settings.acme_directory == OWN_CA:
        return "cluster"
    if settings.acme_profile == _ADDRESS_PROFILE and is_public_address(domain):
        return "acme"
    return "acme" if settings.acme_directory or is_public_domain(domain) else "cluster"


def _compute_renewal_due_s(
    state: State, row: Certificate, settings: DomainSettings, changed_s: float, now_s: float
) -> float:
    if state.is_restore_rehearsal and choose_issuer(strip_namespace(row.name), settings) != "cluster":
        return _NEVER
    failure = row.failure
    if failure is not None and changed_s <= failure.at_s <= now_s + _FUTURE_TOLERANCE_S:
        return failure.retry_at_s
    if row.issued is None or row.order is not None or row.renewal_asked:
        return 0.0
    if choose_issuer(strip_namespace(row.name), settings) == "cluster":
        # Reissue the cluster's own certificate if it is not valid yet. If another CA's certificate is not valid yet,
        # the local clock is more likely wrong.
        return 0.0 if row.source == "cluster" and row.issued.is_not_yet_valid(now_s) else row.issued.renewal_due_at_s
    if row.source == "cluster":
        return 0.0
    # Trying out a staging server must not replace trusted certificates.
    if is_from_another_acme_server(state, row, settings.directory) and not is_staging_acme_server(settings.directory):
        return 0.0
    if row.updated_at_s > now_s + _FUTURE_TOLERANCE_S:
        return row.issued.renewal_due_at_s  # Its timestamp came from a clock that was ahead.
    return max(row.issued.renewal_due_at_s, compute_earliest_renewal_s(row))


def _settings_changed_at_s(state: State) -> float:
    """Return when the domain settings last changed, which cancels the backoff from earlier failures.

    Returns 0 if the cluster's feature level is high enough that a settings change itself resets the backoff.
    """
    if state.feature_level >= CERTIFICATE_DIRECTORIES:
        return 0.0
    return max((one.set_at_s for key, one in state.settings.items() if key.startswith(_SECTION)), default=0.0)
