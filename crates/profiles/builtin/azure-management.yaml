id: azure-management
aliases: [azure-arm]
display_name: Azure Resource Manager
description: Resources of Azure subscriptions
category: data
credentials:
  - name: access_token
    env_vars: [AZURE_ACCESS_TOKEN]
    required: true
    auth_style: bearer
    refresh:
      - strategy: oauth2-client-credentials
        token_url: https://{authority_host}/{tenant_id}/oauth2/v2.0/token
        scopes: ["https://management.azure.com/.default"]
        replay: reusable
        variants:
          - when: {authority_host: [login.microsoftonline.us]}
            scopes: ["https://management.usgovcloudapi.net/.default"]
          - when: {authority_host: [login.partner.microsoftonline.cn, login.chinacloudapi.cn]}
            scopes: ["https://management.chinacloudapi.cn/.default"]
        material:
          - {name: client_id, aliases: [AZURE_CLIENT_ID], required: true}
          - {name: client_secret, aliases: [AZURE_CLIENT_SECRET], secret: true}
          - {name: tenant_id, aliases: [AZURE_TENANT_ID, ARM_TENANT_ID], description: "The Microsoft Entra tenant, a UUID or a domain name", required: true, format: segment}
          - {name: authority_host, description: The cloud that the tenant is in, one_of: [login.microsoftonline.com, login.microsoftonline.us, login.partner.microsoftonline.cn, login.chinacloudapi.cn], default: login.microsoftonline.com}
          - {name: client_private_key, aliases: [AZURE_CLIENT_CERTIFICATE], description: "The key of a client certificate, instead of a secret", secret: true}
          - {name: client_certificate, aliases: [AZURE_CLIENT_CERTIFICATE], description: "The client certificate, in PEM"}
          - {name: client_assertion_file, aliases: [AZURE_FEDERATED_TOKEN_FILE], description: A file on the replicas with a federated credential}
endpoints:
  - {host: management.azure.com, port: 443, protocol: rest}
  - {host: management.usgovcloudapi.net, port: 443, protocol: rest}
  - {host: management.chinacloudapi.cn, port: 443, protocol: rest}
servers:
  - when: {token_url: [login.microsoftonline.us]}
    replaces: [azure.com, microsoft.com, azure.cn, chinacloudapi.cn]
  - when: {token_url: [login.partner.microsoftonline.cn, login.chinacloudapi.cn]}
    replaces: [azure.com, microsoft.com, azure.us, microsoft.us, usgovcloudapi.net]
discovery:
  credentials: [access_token]
annotations:
  documentation: https://learn.microsoft.com/en-us/entra/identity-platform/v2-oauth2-client-creds-grant-flow
  access_token_lifetime: 1 h
  tested: simulation
  verified: second-hand
  sources: |-
    pypi:msal@1.40.0
    https://github.com/NangoHQ/nango/blob/2f4c0af/packages/providers/providers.yaml
