id: nvidia
aliases: [nvidia-nim, nim]
display_name: NVIDIA
description: Models behind NVIDIA's API catalog, or a NIM of your own
category: inference
credentials:
  - name: api_key
    description: An API key
    env_vars: [NVIDIA_API_KEY]
    required: true
    auth_style: bearer
config:
  - name: NVIDIA_BASE_URL
    aliases: [base_url]
    description: A base URL to use instead of the default
    format: url
endpoints:
  - {host: integrate.api.nvidia.com, port: 443, protocol: rest}
discovery:
  credentials: [api_key]
inference:
  - base_url: https://integrate.api.nvidia.com/v1
    base_url_from: [NVIDIA_BASE_URL]
    protocols: [openai_chat_completions, openai_completions, openai_responses, openai_embeddings, model_discovery]
annotations:
  documentation: https://docs.api.nvidia.com/
  verified: unverified
