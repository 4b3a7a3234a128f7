id: gemini
display_name: Gemini API
description: Google's models with a key from AI Studio
category: inference
credentials:
  - name: api_key
    description: An API key
    env_vars: [GEMINI_API_KEY, GOOGLE_API_KEY]
    required: true
    auth_style: header
    header_name: x-goog-api-key
config:
  - name: GOOGLE_GEMINI_BASE_URL
    description: A gateway that serves Google's own API
    format: url
  - name: GEMINI_BASE_URL
    aliases: [base_url]
    description: An API that takes the key as a bearer token, such as https://generativelanguage.googleapis.com/v1beta/openai
    format: url
endpoints:
  - {host: generativelanguage.googleapis.com, port: 443, protocol: rest}
refusals:
  - {status: 400, field: error.details.reason, values: [API_KEY_INVALID]}
  # The endpoint for OpenAI's SDKs and the answer to a leaked key have no reason.
  - {status: 400, field: error.message, values: ["Please pass a valid API key*"]}
  - {status: 403, field: error.message, values: ["Your API key was reported as leaked*"]}
discovery:
  credentials: [api_key]
inference:
  - when:
      GEMINI_BASE_URL: [""]
    base_url: https://generativelanguage.googleapis.com
    base_url_from: [GOOGLE_GEMINI_BASE_URL]
    protocols: [google_generate_content, model_discovery]
  - base_url_from: [GEMINI_BASE_URL]
    protocols: [openai_chat_completions, openai_completions, openai_responses, openai_embeddings, google_generate_content, model_discovery]
    auth_style: bearer
annotations:
  documentation: https://ai.google.dev/gemini-api/docs/api-key
  verified: vendor
  sources: pypi:google-genai@3.12.0
