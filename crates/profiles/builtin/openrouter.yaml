id: openrouter
display_name: OpenRouter
description: The models of many vendors through OpenRouter
category: inference
credentials:
  - name: api_key
    description: An API key
    env_vars: [OPENROUTER_API_KEY]
    required: true
    auth_style: bearer
config:
  - name: OPENROUTER_BASE_URL
    aliases: [base_url]
    description: A base URL to use instead of the default
    format: url
endpoints:
  - {host: openrouter.ai, port: 443, protocol: rest}
  - {host: eu.openrouter.ai, port: 443, protocol: rest}
  - {host: us.openrouter.ai, port: 443, protocol: rest}
servers:
  # Whoever has named a region wants the prompts to stay there.
  - when: {url: [eu.openrouter.ai, us.openrouter.ai]}
    replaces: [openrouter.ai]
discovery:
  credentials: [api_key]
inference:
  - base_url: https://openrouter.ai/api/v1
    base_url_from: [OPENROUTER_BASE_URL]
    protocols: [openai_chat_completions, openai_completions, openai_responses, openai_embeddings, anthropic_messages, model_discovery]
annotations:
  documentation: https://openrouter.ai/docs/api/reference/authentication
  verified: vendor
  sources: |-
    pypi:openrouter@1.3.277
    https://openrouter.ai/docs/guides/features/in-region-routing
