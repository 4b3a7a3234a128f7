"""Errors, by what the caller does next. None contains a secret."""


class EvermintError(Exception):
    """The base of all errors of this package."""


class ConfigurationError(EvermintError, ValueError):
    """An argument, a variable or a file is missing or wrong."""


class RefusedError(EvermintError):
    """The cluster refuses the credentials or the request. A retry does not help."""

    def __init__(self, message: str, reason: str) -> None:
        super().__init__(message, reason)
        self.reason = reason
        """A stable word, such as `unauthenticated` or `unknown-credential`."""

    def __str__(self) -> str:
        return f"{self.args[0]} ({self.reason})"


class LoginRequiredError(RefusedError):
    """The user has no grant that works. After the user's login, the same source returns the token."""

    def __init__(self, message: str, details: dict[str, str]) -> None:
        super().__init__(message, "login-required")
        self.args = (message, details)
        self.connector = details.get("connector", "")
        self.user = details.get("user", "")
        self.grant = details.get("grant", "")
        """`missing` (not connected), `ended` (the issuer refuses it), or `other-account` (not the sandbox's)."""
        self.connect_url = details.get("connect_url") or None
        """The app's page where the user connects, if the connector names one."""
        self.link_path = details.get("link_path", "")
        """The path of the cluster's API at which the app creates a link with a POST. Empty if users store API keys."""


class UnavailableError(EvermintError):
    """No replica served the request in time. The message has the problem of each one."""
