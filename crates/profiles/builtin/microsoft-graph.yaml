id: microsoft-graph
aliases: [msgraph, ms-graph, graph]
display_name: Microsoft Graph
description: Microsoft 365, as an application or for a person
category: knowledge
credentials:
  - name: access_token
    description: An access token of Microsoft Entra for Graph
    env_vars: [MS_GRAPH_ACCESS_TOKEN]
    required: true
    auth_style: bearer
    refresh:
      - strategy: oauth2-client-credentials
        token_url: https://{authority_host}/{tenant_id}/oauth2/v2.0/token
        scopes: ["https://graph.microsoft.com/.default"]
        replay: reusable
        variants:
          - when: {authority_host: [login.microsoftonline.us]}
            scopes: ["https://graph.microsoft.us/.default"]
          - when: {authority_host: [login.partner.microsoftonline.cn, login.chinacloudapi.cn]}
            scopes: ["https://microsoftgraph.chinacloudapi.cn/.default"]
        material:
          - name: tenant_id
            aliases: [AZURE_TENANT_ID, ARM_TENANT_ID, MS_GRAPH_TENANT_ID]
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
            aliases: [AZURE_CLIENT_ID, ARM_CLIENT_ID, MS_GRAPH_CLIENT_ID]
            description: The application's (client) id
            required: true
          - name: client_secret
            aliases: [AZURE_CLIENT_SECRET, ARM_CLIENT_SECRET, MS_GRAPH_CLIENT_SECRET]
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
      - strategy: oauth2-refresh-token
        token_url: https://{authority_host}/{tenant_id}/oauth2/v2.0/token
        replay: reusable
        authorization_endpoint: https://{authority_host}/{tenant_id}/oauth2/v2.0/authorize
        device_authorization_endpoint: https://{authority_host}/{tenant_id}/oauth2/v2.0/devicecode
        authorization_scopes: [offline_access, "https://graph.microsoft.com/.default"]
        login_idle_days: 90
        login:
          redirect_uris: [localhost, loopback-ip, https]
        variants:
          - when: {authority_host: [login.microsoftonline.us]}
            authorization_scopes: [offline_access, "https://graph.microsoft.us/.default"]
          - when: {authority_host: [login.partner.microsoftonline.cn, login.chinacloudapi.cn]}
            authorization_scopes: [offline_access, "https://microsoftgraph.chinacloudapi.cn/.default"]
        material:
          - name: tenant_id
            aliases: [AZURE_TENANT_ID, ARM_TENANT_ID, MS_GRAPH_TENANT_ID]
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
            aliases: [AZURE_CLIENT_ID, ARM_CLIENT_ID, MS_GRAPH_CLIENT_ID]
            description: The application's (client) id
            required: true
          - name: client_secret
            aliases: [AZURE_CLIENT_SECRET, ARM_CLIENT_SECRET, MS_GRAPH_CLIENT_SECRET]
            description: The client secret; omit it for a public client
            secret: true
          - name: refresh_token
            aliases: [AZURE_REFRESH_TOKEN, MS_GRAPH_REFRESH_TOKEN]
            description: The grant's current refresh token
            required: true
            secret: true
          - name: login_scope
endpoints:
  - {host: graph.microsoft.com, port: 443, protocol: rest}
  - {host: graph.microsoft.us, port: 443, protocol: rest}
  - {host: microsoftgraph.chinacloudapi.cn, port: 443, protocol: rest}
  - {host: dod-graph.microsoft.us, port: 443, protocol: rest}
servers:
  - when: {token_url: [login.microsoftonline.us]}
    replaces: [azure.com, microsoft.com, azure.cn, chinacloudapi.cn]
  - when: {token_url: [login.partner.microsoftonline.cn, login.chinacloudapi.cn]}
    replaces: [azure.com, microsoft.com, azure.us, microsoft.us, usgovcloudapi.net]
discovery:
  credentials: [access_token]
annotations:
  documentation: https://learn.microsoft.com/en-us/entra/identity-platform/refresh-tokens
  access_token_lifetime: 1 h
  refresh_token: replaced at each use
  tested: simulation
  unclear: "The DoD cloud shares its authority with GCC High: give --scope https://dod-graph.microsoft.us/.default."
  verified: vendor
  sources: |-
    pypi:msal@1.40.0
    pypi:msgraph-core@1.5.2
    https://github.com/NangoHQ/nango/blob/2f4c0af/packages/providers/providers.yaml
