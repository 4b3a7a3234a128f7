"""Makes the calls of one SDK, either with the vendor's own client or with the one that a program uses under a route.

Usage: call_everything.py SDK direct|routed MODEL. The mocks return empty objects, so the results do not matter.
"""

import contextlib
import sys

sdk, way, model = sys.argv[1:]
is_direct = way == "direct"
MESSAGES = [{"role": "user", "content": "Hello"}]
SCHEMA = {"type": "object", "properties": {"a": {"type": "string"}}}


def claude():
    import anthropic

    vertex = {"project_id": "project-7", "region": "global", "access_token": "direct"}
    client = anthropic.AnthropicVertex(**vertex) if is_direct else anthropic.Anthropic()
    messages, beta = client.messages, client.beta.messages
    call = {"model": model, "max_tokens": 9, "messages": MESSAGES}
    cached = [{"type": "text", "text": "Be brief.", "cache_control": {"type": "ephemeral", "ttl": "1h"}}]
    return [
        lambda: messages.create(**call),
        lambda: messages.create(**call, stream=True),
        lambda: messages.create(**call, system=cached, tools=[{"name": "t", "input_schema": SCHEMA}]),
        lambda: messages.create(**call, thinking={"type": "adaptive"}, output_config={"effort": "low"}),
        lambda: messages.create(**call, output_config={"format": {"type": "json_schema", "schema": SCHEMA}}),
        lambda: messages.count_tokens(model=model, messages=MESSAGES),
        lambda: beta.create(**call, betas=["compact-2026-09-04"], extra_body={"compaction": {"type": "summarize"}}),
        lambda: beta.create(**call, betas=["context-management-2025-06-27"], context_management={"edits": []}),
        lambda: beta.create(**call, betas=["files-api-2025-04-14", "unknown-2020-01-01"]),
    ]


def gemini():
    from google import genai
    from google.oauth2.credentials import Credentials

    vertex = {"vertexai": True, "project": "project-7", "location": "us-central1", "credentials": Credentials("direct")}
    client = genai.Client(**vertex) if is_direct else genai.Client()
    call = {"model": model, "contents": "Hello"}
    return [
        lambda: client.models.generate_content(**call),
        lambda: list(client.models.generate_content_stream(**call)),
        lambda: client.models.generate_content(**call, config={"tools": [{"google_search": {}}], "labels": {"a": "b"}}),
        lambda: client.models.count_tokens(**call),
        lambda: client.models.compute_tokens(**call),
        lambda: client.caches.create(model=model, config={"contents": "Hello", "ttl": "60s"}),
        lambda: client.caches.list(),
        lambda: client.caches.get(name="projects/project-7/locations/us-central1/cachedContents/1"),
        lambda: client.caches.delete(name="projects/project-7/locations/us-central1/cachedContents/1"),
    ]


def openai_calls(client):
    return [
        lambda: client.chat.completions.create(model=model, messages=MESSAGES),
        lambda: client.chat.completions.create(model=model, messages=MESSAGES, stream=True),
        lambda: client.responses.create(model=model, input="Hello", reasoning={"effort": "low"}),
        lambda: client.responses.create(model=model, input="Hello", stream=True),
        lambda: client.responses.retrieve("resp_1", include=["message.output_text.logprobs"]),
        lambda: client.responses.cancel("resp_1"),
        lambda: client.responses.delete("resp_1"),
        lambda: client.embeddings.create(model=model, input=["Hello"]),
        lambda: client.images.generate(model="painter", prompt="A tree"),
        lambda: client.files.create(file=("a.jsonl", b"{}"), purpose="batch"),
        lambda: client.files.list(limit=2),
        lambda: client.batches.create(input_file_id="file_1", endpoint="/v1/responses", completion_window="24h"),
    ]


def openai():
    from openai import OpenAI

    client = OpenAI(api_key="direct") if is_direct else OpenAI()
    return [*openai_calls(client), lambda: client.audio.transcriptions.create(model="whisper-1", file=("a.wav", b"a"))]


def azure():
    from openai import AzureOpenAI, OpenAI

    endpoint = "https://contoso.openai.azure.com"
    plain = OpenAI(api_key="direct", base_url=f"{endpoint}/openai/v1") if is_direct else OpenAI()
    own = {"azure_ad_token": "direct", "azure_endpoint": endpoint} if is_direct else {}
    dated = AzureOpenAI(api_version="2025-04-01-preview", **own)
    return [
        *openai_calls(plain),
        lambda: dated.audio.transcriptions.create(model="whisper", file=("a.wav", b"a")),
        lambda: dated.audio.speech.create(model="tts", voice="alloy", input="Hello"),
        lambda: dated.images.generate(model="painter", prompt="A tree"),
    ]


calls = {"claude": claude, "gemini": gemini, "openai": openai, "azure": azure}[sdk]()
for call in calls:
    # Some SDKs reject an empty response. The test notices a call that was never sent.
    with contextlib.suppress(ValueError, TypeError, AttributeError):
        call()
print(len(calls))
