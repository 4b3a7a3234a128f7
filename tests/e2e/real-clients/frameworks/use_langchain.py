from langchain.agents import create_agent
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
    ROUNDS,
    WATSONX_PROJECT,
    WATSONX_URL,
    report,
    shell,
)

embeddings = None
if PROVIDER == "claude":
    from langchain_google_vertexai.model_garden import ChatAnthropicVertex

    model = ChatAnthropicVertex(model_name=CLAUDE, project=PROJECT, location=REGION)
elif PROVIDER == "gemini":
    from langchain_google_genai import (
        ChatGoogleGenerativeAI,
        GoogleGenerativeAIEmbeddings,
    )

    model = ChatGoogleGenerativeAI(model=GEMINI, project=PROJECT)
    embeddings = GoogleGenerativeAIEmbeddings(model=GEMINI_EMBEDDING, project=PROJECT)
elif PROVIDER == "azure":
    from langchain_openai import AzureChatOpenAI, AzureOpenAIEmbeddings

    model = AzureChatOpenAI(azure_deployment=GPT)
    # The check of the length would download a tokenizer.
    embeddings = AzureOpenAIEmbeddings(model=AZURE_EMBEDDING, check_embedding_ctx_length=False)
else:
    from langchain_ibm import ChatWatsonx, WatsonxEmbeddings

    model = ChatWatsonx(model_id=GRANITE, url=WATSONX_URL, project_id=WATSONX_PROJECT)
    embeddings = WatsonxEmbeddings(model_id=GRANITE_EMBEDDING, url=WATSONX_URL, project_id=WATSONX_PROJECT)

report("chat", "".join(chunk.text for chunk in model.stream("Hello")))
if embeddings:
    report("embedding", embeddings.embed_query("Hello"))

agent = create_agent(model, tools=[shell])
for _ in range(ROUNDS):
    report("tool", agent.invoke({"messages": [{"role": "user", "content": PROMPT}]})["messages"][-1].text)
