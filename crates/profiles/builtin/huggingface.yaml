id: huggingface
display_name: Hugging Face
description: The Hub and the inference providers of Hugging Face
category: inference
credentials:
  - name: api_key
    description: An API key
    env_vars: [HF_TOKEN, HUGGING_FACE_HUB_TOKEN]
    required: true
    auth_style: bearer
config:
  - name: HF_BASE_URL
    aliases: [base_url, HUGGINGFACE_BASE_URL]
    description: A base URL to use instead of the default
    format: url
endpoints:
  - {host: huggingface.co, port: 443, protocol: rest}
  - {host: router.huggingface.co, port: 443, protocol: rest}
  - {host: datasets-server.huggingface.co, port: 443, protocol: rest}
discovery:
  credentials: [api_key]
inference:
  - base_url: https://router.huggingface.co/v1
    base_url_from: [HF_BASE_URL]
    protocols: [openai_chat_completions, openai_completions, openai_responses, openai_embeddings, model_discovery]
annotations:
  documentation: https://huggingface.co/docs/hub/security-tokens
  verified: vendor
  sources: pypi:huggingface_hub@2.8.0
