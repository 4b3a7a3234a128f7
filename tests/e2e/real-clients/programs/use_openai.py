"""OpenAI's SDK: a tool call of the Responses API, and its result in a streamed chat completion.

The argument is the class of the client.
"""

import json
import sys

import openai
from tool import PROMPT, SCHEMA, shell

client = getattr(openai, sys.argv[1] if sys.argv[1:] else "OpenAI")(max_retries=0)
tools = [{"type": "function", "name": "shell", "parameters": SCHEMA}]
call = client.responses.create(model="gpt-6.2-sol", input=[PROMPT], tools=tools).output[0]
result = {"role": "user", "content": shell(**json.loads(call.arguments))}
for chunk in client.chat.completions.create(model="gpt-6.2-sol", messages=[PROMPT, result], stream=True):
    print(chunk.choices[0].delta.content)
