id: anthropic
aliases: [claude]
display_name: Anthropic
description: Anthropic's API
category: inference
credentials:
  - name: api_key
    description: An API key; it does not expire by itself
    env_vars: [ANTHROPIC_API_KEY]
    auth_style: header
    header_name: x-api-key
  - name: access_token
    description: A short-lived token of a service account, by workload identity federation
    env_vars: [ANTHROPIC_AUTH_TOKEN]
    auth_style: bearer
    refresh:
      - strategy: oauth2-jwt-bearer
        token_url: https://api.anthropic.com/v1/oauth/token
        replay: reusable
        material:
          - {name: assertion_file, aliases: [ANTHROPIC_IDENTITY_TOKEN_FILE, identity_token_file], description: A file on the replicas with the identity provider's token, required: true}
          - {name: param.federation_rule_id, aliases: [ANTHROPIC_FEDERATION_RULE_ID, federation_rule_id], description: The id of the federation rule, required: true}
          - {name: param.organization_id, aliases: [ANTHROPIC_ORGANIZATION_ID, organization_id], description: The id of the organization, required: true}
          - {name: param.service_account_id, aliases: [ANTHROPIC_SERVICE_ACCOUNT_ID, service_account_id], description: The id of the service account, required: true}
          - {name: param.workspace_id, aliases: [ANTHROPIC_WORKSPACE_ID, workspace_id], description: "The workspace, if the rule has several"}
          - {name: request_format, default: json}
          - {name: header.anthropic-beta, default: "oauth-2025-04-20,oidc-federation-2026-04-01"}
config:
  - name: ANTHROPIC_BASE_URL
    aliases: [base_url]
    description: A base URL to use instead of the default
    format: url
endpoints:
  - {host: api.anthropic.com, port: 443, protocol: rest}
discovery:
  credentials: [api_key]
inference:
  - base_url: https://api.anthropic.com/v1
    base_url_from: [ANTHROPIC_BASE_URL]
    protocols: [anthropic_messages, model_discovery]
    headers:
      anthropic-version: "2023-06-01"
    passthrough_headers: [anthropic-version, anthropic-beta]
annotations:
  documentation: https://platform.claude.com/docs/en/get-api-key
  tested: "simulation"
  unclear: "The federation rule sets the lifetime. An issuer with `check_jti` accepts each identity token once."
  verified: vendor
  sources: |-
    pypi:anthropic@2.25.0
