from llama_index.core.llms import ChatMessage
from llama_index.core.tools import FunctionTool
from steps import (
    AZURE_EMBEDDING,
    CLAUDE,
    GEMINI,
    GEMINI_EMBEDDING,
    GPT,
    GRANITE,
    GRANITE_EMBEDDING,
    PROJECT,
    PROMPT,
    PROVIDER,
    REGION,
    WATSONX_PROJECT,
    WATSONX_URL,
    report,
    shell,
)

embeddings = None
if PROVIDER == "claude":
    from llama_index.llms.anthropic import Anthropic

    llm = Anthropic(model=CLAUDE, region=REGION, project_id=PROJECT)
elif PROVIDER == "gemini":
    from llama_index.embeddings.google_genai import GoogleGenAIEmbedding
    from llama_index.llms.google_genai import GoogleGenAI

    vertex = {"project": PROJECT, "location": REGION}
    llm = GoogleGenAI(model=GEMINI, vertexai_config=vertex, context_window=200_000, max_tokens=512)
    embeddings = GoogleGenAIEmbedding(model_name=GEMINI_EMBEDDING, vertexai_config=vertex)
elif PROVIDER == "azure":
    from llama_index.embeddings.azure_openai import AzureOpenAIEmbedding
    from llama_index.llms.azure_openai import AzureOpenAI

    llm = AzureOpenAI(engine=GPT, model="gpt-4o")
    embeddings = AzureOpenAIEmbedding(model=AZURE_EMBEDDING, deployment_name=AZURE_EMBEDDING)
else:
    from llama_index.embeddings.ibm import WatsonxEmbeddings
    from llama_index.llms.ibm import WatsonxLLM

    llm = WatsonxLLM(model_id=GRANITE, url=WATSONX_URL, project_id=WATSONX_PROJECT)
    embeddings = WatsonxEmbeddings(model_id=GRANITE_EMBEDDING, url=WATSONX_URL, project_id=WATSONX_PROJECT)

report("chat", "".join(part.delta or "" for part in llm.stream_chat([ChatMessage(role="user", content="Hello")])))
if embeddings:
    report("embedding", embeddings.get_text_embedding("Hello"))

tool = FunctionTool.from_defaults(shell)
[call] = llm.get_tool_calls_from_response(llm.chat_with_tools([tool], user_msg=PROMPT))
report("tool", str(tool(**call.tool_kwargs)))
