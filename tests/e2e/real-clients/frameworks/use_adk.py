import asyncio

from google.adk.agents import Agent
from google.adk.agents.run_config import RunConfig, StreamingMode
from google.adk.runners import InMemoryRunner
from google.genai import types
from steps import CLAUDE, GEMINI, LITELLM, PROMPT, PROVIDER, report, shell

if PROVIDER == "claude":
    from google.adk.models.anthropic_llm import Claude

    model = Claude(model=CLAUDE)
elif PROVIDER == "gemini":
    model = GEMINI
else:
    from google.adk.models.lite_llm import LiteLlm

    model = LiteLlm(model=LITELLM[PROVIDER])


async def ask(prompt, tools, mode):
    runner = InMemoryRunner(Agent(name="assistant", model=model, tools=tools))
    session = await runner.session_service.create_session(app_name=runner.app_name, user_id="user")
    message = types.Content(role="user", parts=[types.Part(text=prompt)])
    events = runner.run_async(user_id="user", session_id=session.id, new_message=message, run_config=RunConfig(streaming_mode=mode))
    return [event.content.parts[0].text async for event in events if event.content][-1]


async def main():
    report("chat", await ask("Hello", [], StreamingMode.SSE))
    report("tool", await ask(PROMPT, [shell], StreamingMode.NONE))


asyncio.run(main())
