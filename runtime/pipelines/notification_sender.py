"""Posts notifications about pipeline runs (webhooks and commit statuses) to user-configured servers.

Sources: GitHub's "Best practices for using the REST API" and "Rate limits for the REST API"; GitLab's "Commits API" and
`app/services/ci/create_commit_status_service.rb`.
"""

from email.utils import parsedate_to_datetime

import httpx2
import msgspec
from msgspec import Struct

from runtime.outgoing_tls import find_git_ca_file
from runtime.pipelines.git_urls import is_same_server_redirect
from runtime.pipelines.notification_requests import NotificationRequest
from runtime.request_errors import REQUEST_ERRORS, describe_error, parse_retry_after_s
from runtime.ssrf_protection import UserUrlGuard

TIMEOUT_S = 15.0
_RETRYABLE_STATUSES = (408, 425, 429)
_REDIRECT_STATUSES = (301, 302, 307, 308)
_MAX_REDIRECTS = 5
_RATE_LIMIT_PAUSE_S = 60.0
"""GitHub asks clients to wait this long if its rate limit response specifies no delay."""
_MAX_PAUSE_S = 3600.0
"""The maximum delay before a retry. GitHub's rate limits are per hour."""


class NotTaken(Exception):
    """The server did not accept a notification. The message says why.

    Attributes:
        temporary: whether a later attempt may succeed.
        retry_after_s: how long the server asks the client to wait before retrying.
    """

    def __init__(self, reason: str, *, temporary: bool, retry_after_s: float = 0.0) -> None:
        super().__init__(reason)
        self.temporary = temporary
        self.retry_after_s = retry_after_s


class _Project(Struct, frozen=True):
    id: int


class NoticePoster:
    def __init__(self, urls: UserUrlGuard) -> None:
        self._urls = urls

    async def post(self, notice: NotificationRequest) -> None:
        """Send `notice`. For a commit status, follow redirects to a renamed repository. Raises NotTaken."""
        try:
            ca_file = find_git_ca_file() if notice.server_type else None
            async with self._urls.client(timeout_s=TIMEOUT_S, ca_file=ca_file) as client:
                answer = await _send_with_redirects(client, notice, "POST", notice.url)
                if notice.server_type == "gitlab" and answer.status_code == 405:
                    answer = await _post_by_gitlab_project_id(client, notice) or answer
        except REQUEST_ERRORS as error:
            raise NotTaken(describe_error(error), temporary=True) from error
        _check_response(notice, answer)


async def _send_with_redirects(
    client: httpx2.AsyncClient, notice: NotificationRequest, method: str, url: str
) -> httpx2.Response:
    """Send a request with the notice's token, following a git server's redirects within the same server.

    The HTTP client's own redirect handling would turn a POST into a GET, which lists the statuses and appears to
    succeed. Raises NotTaken.
    """
    headers = {"User-Agent": "hivemind", "Content-Type": "application/json", **notice.headers}
    for _ in range(_MAX_REDIRECTS + 1):
        answer = await client.request(method, url, content=notice.body if method == "POST" else None, headers=headers)
        if not notice.server_type or answer.status_code not in _REDIRECT_STATUSES or answer.next_request is None:
            return answer
        place = answer.next_request.url
        if not is_same_server_redirect(url, str(place)):
            server = f"{place.scheme}://{place.netloc.decode()}"
            raise NotTaken(
                f"the server redirects to {server}, but the token is only sent to the original server", temporary=False
            )
        url = str(place)
    raise NotTaken(f"the server redirects more than {_MAX_REDIRECTS} times", temporary=False)


async def _post_by_gitlab_project_id(client: httpx2.AsyncClient, notice: NotificationRequest) -> httpx2.Response | None:
    """Post a commit status to a GitLab project that has moved, addressing the project by its numeric id.

    This is needed because GitLab redirects only GET requests. Returns None if the id cannot be determined.
    """
    project_url, _, commit = notice.url.rpartition("/statuses/")
    answer = await _send_with_redirects(client, notice, "GET", project_url)
    if not answer.is_success:
        return answer
    try:
        project = msgspec.json.decode(answer.content, type=_Project)
    except msgspec.DecodeError:
        return None
    return await _send_with_redirects(
        client, notice, "POST", f"{project_url.rpartition('/')[0]}/{project.id}/statuses/{commit}"
    )


def _check_response(notice: NotificationRequest, answer: httpx2.Response) -> None:
    """Raise NotTaken unless the response `answer` means that the server has accepted the notification."""
    code, is_gitlab = answer.status_code, notice.server_type == "gitlab"
    if answer.is_success:
        if notice.server_type and answer.headers.get("content-type", "").startswith("text/html"):
            raise NotTaken("the server responded with a web page: expected its API at api_url", temporary=False)
        return
    text = " ".join(answer.text.split())[:200]
    if is_gitlab and code == 400 and "via :run from :running" in text:
        return  # An earlier attempt has set this status.
    pause_s = min(_MAX_PAUSE_S, _compute_retry_delay_s(answer))
    # GitLab responds with 409 while another status is being set on the same commit.
    temporary = (
        code >= 500 or code in _RETRYABLE_STATUSES or (code == 403 and pause_s > 0) or (code == 409 and is_gitlab)
    )
    raise NotTaken(f"status {code}{text and f': {text}'}", temporary=temporary, retry_after_s=pause_s)


def _compute_retry_delay_s(answer: httpx2.Response) -> float:
    """Return how long the server asks the client to wait before retrying, or 0 if it does not ask."""
    if pause_s := parse_retry_after_s(answer):
        return pause_s
    if answer.status_code not in (403, 429):
        return 0.0
    if answer.headers.get("x-ratelimit-remaining") == "0":
        try:
            # Use the server's clock, which may differ from this node's.
            now_s = parsedate_to_datetime(answer.headers["date"]).timestamp()
            return max(1.0, int(answer.headers["x-ratelimit-reset"]) - now_s + 1)
        except KeyError, ValueError, OverflowError:
            return _RATE_LIMIT_PAUSE_S
    return _RATE_LIMIT_PAUSE_S if "rate limit" in answer.text.lower() else 0.0
