import json

import litellm
from steps import (
    AZURE_EMBEDDING,
    GEMINI_EMBEDDING,
    GRANITE_EMBEDDING,
    LITELLM,
    PROMPT,
    PROVIDER,
    report,
    shell,
)

EMBEDDINGS = {
    "gemini": f"vertex_ai/{GEMINI_EMBEDDING}",
    "azure": f"azure/{AZURE_EMBEDDING}",
    "watsonx": f"watsonx/{GRANITE_EMBEDDING}",
}
PARAMETERS = {"type": "object", "properties": {"command": {"type": "string"}}, "required": ["command"]}
TOOLS = [{"type": "function", "function": {"name": "shell", "description": "Runs a command.", "parameters": PARAMETERS}}]

model = LITELLM[PROVIDER]
stream = litellm.completion(model=model, messages=[{"role": "user", "content": "Hello"}], stream=True)
report("chat", "".join(part.choices[0].delta.content or "" for part in stream if part.choices))
if PROVIDER in EMBEDDINGS:
    report("embedding", litellm.embedding(model=EMBEDDINGS[PROVIDER], input=["Hello"]).data[0]["embedding"])

messages = [{"role": "user", "content": PROMPT}]
message = litellm.completion(model=model, messages=messages, tools=TOOLS).choices[0].message
[call] = message.tool_calls
result = {"role": "tool", "tool_call_id": call.id, "content": shell(**json.loads(call.function.arguments))}
report("tool", litellm.completion(model=model, messages=[*messages, message, result], tools=TOOLS).choices[0].message.content)
