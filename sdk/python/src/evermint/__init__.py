"""Live API tokens from an Evermint cluster.

The adapters are modules named after their libraries: `evermint.httpx`, `evermint.requests`, `evermint.google`,
`evermint.azure`, `evermint.boto3`, `evermint.openai` and `evermint.anthropic`.
"""

from ._errors import ConfigurationError, EvermintError, LoginRequiredError, RefusedError, UnavailableError
from ._source import TokenSource
from ._token import Token

__all__ = [
    "ConfigurationError",
    "EvermintError",
    "LoginRequiredError",
    "RefusedError",
    "Token",
    "TokenSource",
    "UnavailableError",
]
