id: quickbooks
aliases: [intuit]
display_name: QuickBooks
description: The books of a company on QuickBooks Online
category: data
credentials:
  - name: access_token
    env_vars: [QUICKBOOKS_ACCESS_TOKEN]
    required: true
    auth_style: bearer
    refresh:
      - strategy: oauth2-refresh-token
        token_url: https://oauth.platform.intuit.com/oauth2/v1/tokens/bearer
        revoke_url: https://developer.api.intuit.com/v2/oauth2/tokens/revoke
        revocation: {format: json, token: refresh}
        authorization_endpoint: https://appcenter.intuit.com/connect/oauth2
        authorization_scopes: [com.intuit.quickbooks.accounting]
        login_idle_days: 100
        login_lifetime_days: 1825
        login:
          redirect_uris: [https, localhost]
          redirect_port: exact
          connection:
            - {setting: QUICKBOOKS_REALM_ID, from: redirect, field: realmId}
        material:
          - {name: client_id, aliases: [QUICKBOOKS_CLIENT_ID], required: true}
          - {name: client_secret, aliases: [QUICKBOOKS_CLIENT_SECRET], required: true, secret: true}
          - {name: refresh_token, aliases: [QUICKBOOKS_REFRESH_TOKEN], required: true, secret: true}
          - {name: client_auth, default: client_secret_basic}
config:
  - {name: QUICKBOOKS_REALM_ID, aliases: [realm_id, realmId], description: The company in the paths of the API; set automatically at login, format: segment, env_vars: [QUICKBOOKS_REALM_ID]}
endpoints:
  - {host: quickbooks.api.intuit.com, port: 443, protocol: rest}
  - {host: sandbox-quickbooks.api.intuit.com, port: 443, protocol: rest}
discovery:
  credentials: [access_token]
annotations:
  documentation: https://developer.intuit.com/app/developer/qbo/docs/develop/authentication-and-authorization/faq
  access_token_lifetime: 1 h
  refresh_token: replaced about once a day
  tested: simulation
  verified: vendor
  sources: |-
    https://developer.intuit.com/app/developer/qbo/docs/develop/authentication-and-authorization/faq
    npm:intuit-oauth@4.2.5
    https://github.com/NangoHQ/nango/blob/2f4c0af/packages/providers/providers.yaml
