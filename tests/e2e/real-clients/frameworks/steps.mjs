// What the programs in JavaScript have in common. steps.py has the same for Python.
import { readFileSync } from "node:fs";

export const PROVIDER = process.argv[2];
export const [PROJECT, REGION] = ["project-7", "global"];
export const [CLAUDE, GEMINI, GPT] = ["claude-sonnet-5-5", "gemini-3.8-flash", "gpt-6.2-sol"];
export const [GEMINI_EMBEDDING, AZURE_EMBEDDING] = ["gemini-embedding-001", "text-embedding-3-small"];
export const PROMPT = "Read the receipt.";

export const shell = ({ command }) => readFileSync(command.replace("cat ", ""), "utf8");
export const report = (step, result) => console.log(JSON.stringify([step, result]));
