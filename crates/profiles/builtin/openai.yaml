id: openai
aliases: [open-ai]
display_name: OpenAI
description: OpenAI's API, or an OpenAI-compatible API
category: inference
credentials:
  - name: api_key
    description: An API key, or a short-lived token by workload identity federation
    env_vars: [OPENAI_API_KEY]
    required: true
    auth_style: bearer
    refresh:
      - strategy: oauth2-token-exchange
        token_url: https://auth.openai.com/oauth/token
        replay: reusable
        material:
          - {name: subject_token_file, aliases: [OPENAI_IDENTITY_TOKEN_FILE, identity_token_file], description: A file on the replicas with the identity provider's token, required: true}
          - {name: param.identity_provider_id, aliases: [OPENAI_IDENTITY_PROVIDER_ID, identity_provider_id], description: The id of the workload identity provider, required: true}
          - {name: param.service_account_id, aliases: [OPENAI_SERVICE_ACCOUNT_ID, service_account_id], description: The id of the service account, required: true}
          - {name: subject_token_type, description: "The type of the token in the file; id_token for Google's", one_of: ["urn:ietf:params:oauth:token-type:jwt", "urn:ietf:params:oauth:token-type:id_token"]}
          - {name: request_format, default: json}
config:
  - name: OPENAI_BASE_URL
    aliases: [base_url]
    description: A base URL to use instead of the default
    format: url
endpoints:
  - {host: api.openai.com, port: 443, protocol: rest}
  # Projects with data residency.
  - {host: "*.api.openai.com", port: 443, protocol: rest}
discovery:
  credentials: [api_key]
inference:
  - base_url: https://api.openai.com/v1
    base_url_from: [OPENAI_BASE_URL]
    protocols: [openai_chat_completions, openai_completions, openai_responses, openai_embeddings, model_discovery]
    passthrough_headers: [openai-organization, openai-project, openai-beta]
annotations:
  documentation: https://platform.openai.com/docs/api-reference/authentication
  tested: "simulation"
  unclear: "The lifetime is in the response only."
  verified: vendor
  sources: |-
    pypi:openai@3.76.1
