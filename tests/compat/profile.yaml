# The fields of the profile format of release 0.1.0.
id: ledger
aliases: [ledger-api]
display_name: The ledger
description: A profile with every field
category: data
annotations: { team: finance }
credentials:
  - name: access_token
    description: The token of a user
    env_vars: [LEDGER_TOKEN]
    required: false
    auth_style: bearer
    refresh:
      - strategy: oauth2-refresh-token
        token_url: https://login.ledger.example/{tenant}/token
        revoke_url: https://login.ledger.example/{tenant}/revoke
        scopes: [books.read]
        refresh_before_seconds: 300
        not_before_seconds: 10
        max_lifetime_seconds: 3600
        replay: grace
        replay_grace_seconds: 30
        material:
          - { name: client_id, description: The client, required: true, format: text }
          - { name: refresh_token, required: true, secret: true }
  - { name: key, env_vars: [LEDGER_KEY], auth_style: header, header_name: x-key, header_prefix: "Key " }
  - { name: query, env_vars: [LEDGER_QUERY], auth_style: query, query_param: key }
  - { name: path, env_vars: [LEDGER_PATH], auth_style: path, path_template: "/k/{credential}" }
  - name: workload
    env_vars: [LEDGER_WORKLOAD]
    auth_style: bearer
    token_grant:
      token_endpoint: https://login.ledger.example/token
      audience: ledger
      jwt_svid_audience: login
      scopes: [books.read]
      cache_ttl_seconds: 60
      audience_overrides: [{ host: eu.ledger.example, port: 443, path: /api/**, audience: eu, scopes: [eu] }]
config:
  - { name: tenant, aliases: [LEDGER_TENANT], description: The tenant, required: true, format: segment }
  - { name: region, one_of: [eu, us], default: eu, env_vars: [LEDGER_REGION] }
endpoints:
  - host: "*.ledger.example"
    ports: [443, 8443]
    path: /api/**
    protocol: rest
    access: read-only
    websocket_credential_rewrite: true
    request_body_credential_rewrite: true
binaries: [/usr/bin/curl]
discovery:
  credentials: [key]
  files: [{ env_var: LEDGER_FILE, path: ~/.ledger.json, kind: gcloud-adc }]
inference:
  - models: ["ledger-*"]
    when: { region: [eu] }
    base_url: https://{region}.ledger.example/api/v1
    protocols: [openai_chat_completions, google_generate_content]
    headers: { x-version: "1" }
    passthrough_headers: [x-trace]
    default_model: ledger-1
