"""What the programs have in common: the names of the models, the tool, and the form of their output."""

import json
import sys
from pathlib import Path

PROVIDER = sys.argv[1]
ROUNDS = int(sys.argv[2]) if len(sys.argv) > 2 else 1

PROJECT, REGION = "project-7", "global"
CLAUDE, GEMINI, GPT, GRANITE = "claude-sonnet-5-5", "gemini-3.8-flash", "gpt-6.2-sol", "ibm/granite-4-h-small"
GEMINI_EMBEDDING, AZURE_EMBEDDING = "gemini-embedding-001", "text-embedding-3-small"
GRANITE_EMBEDDING = "ibm/granite-embedding-278m-multilingual"
WATSONX_URL, WATSONX_PROJECT = "https://us-south.ml.cloud.ibm.com", "00000000-0000-4000-8000-000000000007"
PROMPT = "Read the receipt."

# The names in LiteLLM, which three of the frameworks use.
LITELLM = {
    "claude": f"vertex_ai/{CLAUDE}",
    "gemini": f"vertex_ai/{GEMINI}",
    "azure": f"azure/{GPT}",
    "watsonx": f"watsonx/{GRANITE}",
}


def shell(command: str) -> str:
    """Runs a command.

    Args:
        command: The command line.
    """
    return Path(command.removeprefix("cat ")).read_text()


def report(step, result):
    print(json.dumps([step, result]), flush=True)
