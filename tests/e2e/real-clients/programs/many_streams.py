"""Reads simultaneous streams with OpenAI's SDK, without retries.

Each line of input is a number of streams. For each, it prints the outcomes with their counts, as JSON.
"""

import asyncio
import json
import sys
from collections import Counter

import openai

# A client puts at most 100 streams on its HTTP/2 connection, and queues the others.
CLIENTS = 10


async def read_stream(client: openai.AsyncOpenAI) -> str:
    messages = [{"role": "user", "content": "Hello"}]
    stream = await client.chat.completions.create(model="m", messages=messages, stream=True)
    return "".join([chunk.choices[0].delta.content async for chunk in stream])


def describe(outcome: str | BaseException) -> str:
    return outcome if isinstance(outcome, str) else repr(outcome.__cause__ or outcome)


async def main(base_url: str, version: str) -> None:
    transports = [openai.DefaultAsyncHttpxClient(http2=version == "HTTP/2.0") for _ in range(CLIENTS)]
    clients = [openai.AsyncOpenAI(base_url=base_url, http_client=http, max_retries=0, timeout=180) for http in transports]

    while count := await asyncio.to_thread(sys.stdin.readline):
        streams = [read_stream(clients[n % CLIENTS]) for n in range(int(count))]
        outcomes = await asyncio.gather(*streams, return_exceptions=True)
        print(json.dumps(Counter(map(describe, outcomes))), flush=True)


asyncio.run(main(*sys.argv[1:]))
