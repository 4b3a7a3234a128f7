id: azure-openai
aliases: [azure, azure-ai, azure-openai-entra]
display_name: Azure OpenAI
description: Models on Azure OpenAI, with a Microsoft Entra identity
category: inference
credentials:
  - name: access_token
    description: An access token of Microsoft Entra for Azure's cognitive services
    env_vars: [AZURE_OPENAI_AD_TOKEN]
    auth_style: bearer
    refresh:
      - strategy: oauth2-client-credentials
        token_url: https://{authority_host}/{tenant_id}/oauth2/v2.0/token
        scopes: ["https://cognitiveservices.azure.com/.default"]
        replay: reusable
        variants:
          - when: {authority_host: [login.microsoftonline.us], AZURE_OPENAI_ENDPOINT: ["*/api/projects/*"]}
            scopes: ["https://ai.azure.us/.default"]
          - when: {authority_host: [login.microsoftonline.us]}
            scopes: ["https://cognitiveservices.azure.us/.default"]
          - when: {authority_host: [login.partner.microsoftonline.cn, login.chinacloudapi.cn]}
            scopes: ["https://cognitiveservices.azure.cn/.default"]
          - when: {AZURE_OPENAI_ENDPOINT: ["*/api/projects/*"]}
            scopes: ["https://ai.azure.com/.default"]
        material:
          - name: tenant_id
            aliases: [AZURE_TENANT_ID, ARM_TENANT_ID]
            description: The Microsoft Entra tenant, a UUID or a domain name
            required: true
            format: segment
          - name: authority_host
            description: The cloud that the tenant is in
            one_of:
              - login.microsoftonline.com
              - login.microsoftonline.us
              - login.partner.microsoftonline.cn
              - login.chinacloudapi.cn
            default: login.microsoftonline.com
          - name: client_id
            aliases: [AZURE_CLIENT_ID, ARM_CLIENT_ID]
            description: The application's (client) id
            required: true
          - name: client_secret
            aliases: [AZURE_CLIENT_SECRET, ARM_CLIENT_SECRET]
            description: A client secret; alternatively, give client_private_key, or client_assertion_file
            secret: true
          - name: client_private_key
            aliases: [AZURE_CLIENT_CERTIFICATE, AZURE_CLIENT_CERTIFICATE_PATH]
            description: The key of a client certificate, in PEM
            secret: true
          - name: client_certificate
            aliases: [AZURE_CLIENT_CERTIFICATE, AZURE_CLIENT_CERTIFICATE_PATH]
            description: The client certificate, in PEM
          - name: client_assertion_file
            aliases: [AZURE_FEDERATED_TOKEN_FILE]
            description: A file on the replicas with a federated credential
  - name: api_key
    description: A key of the resource; it does not expire
    env_vars: [AZURE_OPENAI_API_KEY]
    auth_style: header
    header_name: api-key
config:
  - name: AZURE_OPENAI_RESOURCE
    aliases: [resource]
    description: The name of the resource, the first label of its host
    format: label
  - name: AZURE_OPENAI_ENDPOINT
    aliases: [endpoint, base_url]
    description: Another host or base URL, such as https://NAME.openai.azure.us or that of a Foundry project
    format: url
  - name: AZURE_OPENAI_DOMAIN
    description: Keeps the resource's keys in Azure's public cloud; an endpoint in that cloud sets it
    one_of: [azure.com]
endpoints:
  - {host: "*.openai.azure.com", port: 443, protocol: rest}
  - {host: "*.openai.azure.us", port: 443, protocol: rest}
  - {host: "*.cognitiveservices.azure.com", port: 443, protocol: rest}
  - {host: "*.services.ai.azure.com", port: 443, protocol: rest}
  - {host: "*.openai.azure.cn", port: 443, protocol: rest}
  - {host: "*.cognitiveservices.azure.us", port: 443, protocol: rest}
  - {host: "*.cognitiveservices.azure.cn", port: 443, protocol: rest}
  - {host: "*.services.ai.azure.us", port: 443, protocol: rest}
servers:
  # A key belongs to one resource, which has the same name in each domain of its cloud.
  - keys_only: true
    when: {url: ["{name}.**.azure.{cloud}"]}
    replaces: [azure.com, azure.us, azure.cn]
    hosts: ["{name}.openai.azure.{cloud}", "{name}.cognitiveservices.azure.{cloud}", "{name}.services.ai.azure.{cloud}"]
  - keys_only: true
    when: {AZURE_OPENAI_RESOURCE: ["{name}"], AZURE_OPENAI_DOMAIN: [azure.com]}
    replaces: [azure.com, azure.us, azure.cn]
    hosts: ["{name}.openai.azure.com", "{name}.cognitiveservices.azure.com", "{name}.services.ai.azure.com"]
  # A name without a URL does not tell the cloud.
  - keys_only: true
    when: {AZURE_OPENAI_RESOURCE: ["{name}"]}
    replaces: [azure.com, azure.us, azure.cn]
    hosts:
      - "{name}.openai.azure.com"
      - "{name}.cognitiveservices.azure.com"
      - "{name}.services.ai.azure.com"
      - "{name}.openai.azure.us"
      - "{name}.cognitiveservices.azure.us"
      - "{name}.openai.azure.cn"
      - "{name}.cognitiveservices.azure.cn"
  # A token of Entra works at all resources in its cloud. A managed identity has a scope, but no token URL.
  - {when: {token_url: [login.microsoftonline.us]}, replaces: [azure.com, azure.cn], route_domain: azure.us}
  - {when: {token_url: [login.partner.microsoftonline.cn, login.chinacloudapi.cn]}, replaces: [azure.com, azure.us], route_domain: azure.cn}
  - {when: {scope: ["*.azure.us"]}, replaces: [azure.com, azure.cn], route_domain: azure.us}
  - {when: {scope: ["*.azure.cn"]}, replaces: [azure.com, azure.us], route_domain: azure.cn}
  - {when: {url: ["**.azure.us"]}, replaces: [azure.com, azure.cn]}
  - {when: {url: ["**.azure.cn"]}, replaces: [azure.com, azure.us]}
  # Foundry in Azure Government is only for providers that name that cloud.
  - {replaces: [services.ai.azure.us]}
# A principal without a role gets 401, too.
refusals:
  - {status: 401, field: error.message, values: ["*lacks the required data action*"], token_is_valid: true}
discovery:
  credentials: [access_token, api_key]
inference:
  - models: ["claude*"]
    when: {AZURE_OPENAI_ENDPOINT: ["", "*.azure.com*", "*.services.ai.azure.us*"]}
    base_url: https://{AZURE_OPENAI_RESOURCE}.services.ai.azure.com/anthropic/v1
    base_url_from: [AZURE_OPENAI_ENDPOINT]
    protocols: [anthropic_messages]
    passthrough_headers: [anthropic-version, anthropic-beta]
  # For deployments of Claude with other names.
  - when: {AZURE_OPENAI_ENDPOINT: ["*/anthropic", "*/anthropic/*"]}
    base_url: https://{AZURE_OPENAI_RESOURCE}.services.ai.azure.com/anthropic/v1
    base_url_from: [AZURE_OPENAI_ENDPOINT]
    protocols: [anthropic_messages]
    passthrough_headers: [anthropic-version, anthropic-beta]
  - base_url: https://{AZURE_OPENAI_RESOURCE}.openai.azure.com/openai/v1
    base_url_from: [AZURE_OPENAI_ENDPOINT]
    protocols: [openai_chat_completions, openai_responses, openai_embeddings]
annotations:
  documentation: https://learn.microsoft.com/en-us/entra/identity-platform/v2-oauth2-client-creds-grant-flow
  access_token_lifetime: 1 h
  tested: simulation
  verified: second-hand
  sources: |-
    pypi:msal@1.40.0
    https://github.com/NangoHQ/nango/blob/2f4c0af/packages/providers/providers.yaml
