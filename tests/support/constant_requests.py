"""Sends requests to an app while a test changes it."""

import threading
from collections import Counter

import httpx2


class Requests:
    """A context manager that sends requests to each URL, each on a new connection. `host` is their header.

    Attributes:
        answers: how often each text was the answer.
        problems: the errors of requests that failed.
    """

    def __init__(self, *urls: str, host: str = "", pause_s: float = 0.01) -> None:
        self._headers = {"Host": host} if host else {}
        self._pause_s = pause_s
        self._stop = threading.Event()
        self._threads = [threading.Thread(target=self._run, args=(url,), daemon=True) for url in urls]
        self.answers: Counter[str] = Counter()
        self.problems: list[str] = []

    def _run(self, url: str) -> None:
        # New connections are balanced one by one.
        limits = httpx2.Limits(max_keepalive_connections=0)
        with httpx2.Client(timeout=15, trust_env=False, verify=False, limits=limits) as client:
            while not self._stop.wait(self._pause_s):
                try:
                    answer = client.get(url, headers=self._headers)
                    answer.raise_for_status()
                    self.answers[answer.text] += 1
                except httpx2.HTTPError as error:
                    self.problems.append(f"{url}: {error!r}")

    def __enter__(self) -> Requests:
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *exc_info: object) -> None:
        self._stop.set()
        for thread in self._threads:
            thread.join()
