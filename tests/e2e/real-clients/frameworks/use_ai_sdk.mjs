import { azure } from "@ai-sdk/azure";
import { vertex } from "@ai-sdk/google-vertex";
import { vertexAnthropic } from "@ai-sdk/google-vertex/anthropic";
import { embed, generateText, stepCountIs, streamText, tool } from "ai";
import { z } from "zod";
import { AZURE_EMBEDDING, CLAUDE, GEMINI, GEMINI_EMBEDDING, GPT, PROMPT, PROVIDER, report, shell } from "./steps.mjs";

const [model, embeddings] = {
  claude: () => [vertexAnthropic(CLAUDE)],
  gemini: () => [vertex(GEMINI), vertex.embeddingModel(GEMINI_EMBEDDING)],
  azure: () => [azure(GPT), azure.embedding(AZURE_EMBEDDING)],
}[PROVIDER]();

report("chat", await streamText({ model, prompt: "Hello" }).text);
if (embeddings) {
  report("embedding", (await embed({ model: embeddings, value: "Hello" })).embedding);
}

const tools = { shell: tool({ inputSchema: z.object({ command: z.string() }), execute: shell }) };
report("tool", (await generateText({ model, tools, prompt: PROMPT, stopWhen: stepCountIs(3) })).text);
