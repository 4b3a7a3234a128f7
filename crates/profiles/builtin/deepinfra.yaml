id: deepinfra
display_name: DeepInfra
description: Open models on DeepInfra
category: inference
credentials:
  - name: api_key
    description: An API key
    env_vars: [DEEPINFRA_API_KEY, DEEPINFRA_TOKEN]
    required: true
    auth_style: bearer
config:
  - name: DEEPINFRA_BASE_URL
    aliases: [base_url]
    description: A base URL to use instead of the default
    format: url
endpoints:
  - {host: api.deepinfra.com, port: 443, protocol: rest}
discovery:
  credentials: [api_key]
inference:
  - base_url: https://api.deepinfra.com/v1/openai
    base_url_from: [DEEPINFRA_BASE_URL]
    protocols: [openai_chat_completions, openai_completions, openai_embeddings, model_discovery]
annotations:
  documentation: https://docs.deepinfra.com/
  verified: unverified
