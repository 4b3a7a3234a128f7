import asyncio

from agents import (
    Agent,
    OpenAIChatCompletionsModel,
    Runner,
    function_tool,
    set_tracing_disabled,
)
from steps import GPT, LITELLM, PROMPT, PROVIDER, report, shell

set_tracing_disabled(True)
if PROVIDER == "azure":
    from openai import AsyncAzureOpenAI

    model = OpenAIChatCompletionsModel(GPT, AsyncAzureOpenAI())
else:
    from agents.extensions.models.litellm_model import LitellmModel

    model = LitellmModel(LITELLM[PROVIDER])


async def main():
    streamed = Runner.run_streamed(Agent(name="Assistant", model=model), "Hello")
    async for _ in streamed.stream_events():
        pass
    report("chat", streamed.final_output)

    agent = Agent(name="Assistant", model=model, tools=[function_tool(shell)])
    report("tool", (await Runner.run(agent, PROMPT)).final_output)


asyncio.run(main())
