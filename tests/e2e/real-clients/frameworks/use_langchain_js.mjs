import { AnthropicVertex } from "@anthropic-ai/vertex-sdk";
import { DefaultAzureCredential, getBearerTokenProvider } from "@azure/identity";
import { ChatAnthropic } from "@langchain/anthropic";
import { ChatVertexAI, VertexAIEmbeddings } from "@langchain/google-vertexai";
import { AzureChatOpenAI, AzureOpenAIEmbeddings } from "@langchain/openai";
import { createAgent, tool } from "langchain";
import { z } from "zod";
import { AZURE_EMBEDDING, CLAUDE, GEMINI, GEMINI_EMBEDDING, GPT, PROJECT, PROMPT, PROVIDER, REGION, report, shell } from "./steps.mjs";

function onAzure(credential) {
  const at = (name) => ({ azureOpenAIApiInstanceName: "contoso", azureOpenAIApiDeploymentName: name, azureOpenAIApiVersion: "2024-10-21" });
  return [new AzureChatOpenAI({ ...at(GPT), ...credential }), new AzureOpenAIEmbeddings({ ...at(AZURE_EMBEDDING), ...credential })];
}

const [model, embeddings] = {
  claude: () => [new ChatAnthropic({ model: CLAUDE, createClient: () => new AnthropicVertex({ projectId: PROJECT, region: REGION }) })],
  gemini: () => [new ChatVertexAI({ model: GEMINI }), new VertexAIEmbeddings({ model: GEMINI_EMBEDDING })],
  // The manual's line: Node programs do not get the variable of Azure's key.
  azure: () => onAzure(process.env.AZURE_OPENAI_AD_TOKEN ? { azureOpenAIApiKey: process.env.AZURE_OPENAI_AD_TOKEN } : {}),
  entra: () => onAzure({ azureADTokenProvider: getBearerTokenProvider(new DefaultAzureCredential(), "https://cognitiveservices.azure.com/.default") }),
}[PROVIDER]();

let text = "";
for await (const chunk of await model.stream("Hello")) {
  text += chunk.text;
}
report("chat", text);
if (embeddings) {
  report("embedding", await embeddings.embedQuery("Hello"));
}

const tools = [tool(shell, { name: "shell", description: "Runs a command.", schema: z.object({ command: z.string() }) })];
const { messages } = await createAgent({ model, tools }).invoke({ messages: [{ role: "user", content: PROMPT }] });
report("tool", messages.at(-1).text);
