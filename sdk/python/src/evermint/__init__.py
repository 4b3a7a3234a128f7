"""Live API tokens from an Evermint cluster, and sandboxes for tasks.

The adapters are modules named after their libraries: `evermint.httpx`, `evermint.requests`, `evermint.google`,
`evermint.azure`, `evermint.boto3`, `evermint.openai` and `evermint.anthropic`.
"""

from ._backend import Backend
from ._errors import ConfigurationError, EvermintError, LoginRequiredError, RefusedError, UnavailableError
from ._sandbox import Sandbox
from ._source import TokenSource
from ._token import Token

__all__ = [
    "Backend",
    "ConfigurationError",
    "EvermintError",
    "LoginRequiredError",
    "RefusedError",
    "Sandbox",
    "Token",
    "TokenSource",
    "UnavailableError",
]
