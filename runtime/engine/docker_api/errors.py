"""The errors of the Docker client.

DockerError                 the engine responded with an error status
├── DockerAnswerError       the response does not conform to the API (status 502, bad gateway)
└── DockerConnectionError   there was no response, or the connection broke (status 900, as in aiodocker)
"""


class DockerError(Exception):
    """An error response, with its HTTP `status` and the engine's `message`."""

    def __init__(self, status: int, message: str) -> None:
        super().__init__(status, message)
        self.status = status
        self.message = message

    def __str__(self) -> str:
        return self.message


class DockerAnswerError(DockerError):
    """The engine's response does not conform to the API. The message says which part is invalid."""

    def __init__(self, message: str) -> None:
        super().__init__(502, f"invalid response from the engine: {message}")


class DockerConnectionError(DockerError):
    """The engine cannot be reached, or the connection broke."""

    def __init__(self, message: str) -> None:
        super().__init__(900, message)
