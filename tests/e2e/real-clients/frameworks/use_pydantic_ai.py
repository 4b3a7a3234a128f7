from pydantic_ai import Agent, Embedder
from steps import (
    AZURE_EMBEDDING,
    CLAUDE,
    GEMINI,
    GEMINI_EMBEDDING,
    GPT,
    PROJECT,
    PROMPT,
    PROVIDER,
    REGION,
    ROUNDS,
    report,
    shell,
)

embedder = None
if PROVIDER == "claude":
    from anthropic import AsyncAnthropicVertex
    from pydantic_ai.models.anthropic import AnthropicModel
    from pydantic_ai.providers.anthropic import AnthropicProvider

    client = AsyncAnthropicVertex(project_id=PROJECT, region=REGION)
    model = AnthropicModel(CLAUDE, provider=AnthropicProvider(anthropic_client=client))
elif PROVIDER == "gemini":
    model, embedder = f"google-cloud:{GEMINI}", Embedder(f"google-cloud:{GEMINI_EMBEDDING}")
else:
    model, embedder = f"azure:{GPT}", Embedder(f"azure:{AZURE_EMBEDDING}")

report("chat", "".join(Agent(model).run_stream_sync("Hello").stream_text(delta=True)))
if embedder:
    report("embedding", list(embedder.embed_query_sync("Hello").embeddings[0]))

agent = Agent(model, tools=[shell])
for _ in range(ROUNDS):
    report("tool", agent.run_sync(PROMPT).output)
