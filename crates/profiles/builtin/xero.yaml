id: xero
display_name: Xero
description: The books of an organisation on Xero
category: data
credentials:
  - name: access_token
    env_vars: [XERO_ACCESS_TOKEN]
    required: true
    auth_style: bearer
    refresh:
      - strategy: oauth2-refresh-token
        token_url: https://identity.xero.com/connect/token
        revoke_url: https://identity.xero.com/connect/revocation
        revocation: {token: refresh, reach: account}
        replay: grace
        replay_grace_seconds: 1800
        authorization_endpoint: https://login.xero.com/identity/connect/authorize
        authorization_scopes: [offline_access, accounting.contacts.read]
        login_idle_days: 60
        login:
          redirect_uris: [localhost, https]
          redirect_port: exact
          connection:
            - {setting: XERO_TENANT_ID, from: api, url: "https://api.xero.com/connections", field: "0.tenantId"}
        material:
          - {name: client_id, aliases: [XERO_CLIENT_ID], required: true}
          - {name: client_secret, aliases: [XERO_CLIENT_SECRET], required: true, secret: true}
          - {name: refresh_token, aliases: [XERO_REFRESH_TOKEN], required: true, secret: true}
          - {name: client_auth, default: client_secret_basic}
config:
  - {name: XERO_TENANT_ID, aliases: [tenant], description: The organisation for the header xero-tenant-id; set to the first one available at login, format: segment, env_vars: [XERO_TENANT_ID]}
endpoints:
  - {host: api.xero.com, port: 443, protocol: rest}
discovery:
  credentials: [access_token]
annotations:
  documentation: https://developer.xero.com/faq/oauth2
  access_token_lifetime: 30 min
  refresh_token: replaced at each use
  tested: simulation
  verified: vendor
  sources: |-
    npm:xero-node@20.0.0
    https://github.com/NangoHQ/nango/blob/2f4c0af/packages/providers/providers.yaml
