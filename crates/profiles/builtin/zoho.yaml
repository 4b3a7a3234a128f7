id: zoho
display_name: Zoho
description: Zoho CRM and other services of Zoho
category: data
credentials:
  - name: access_token
    env_vars: [ZOHO_ACCESS_TOKEN]
    required: true
    auth_style: header
    header_name: authorization
    header_prefix: "Zoho-oauthtoken "
    refresh:
      - strategy: oauth2-refresh-token
        token_url: https://{ZOHO_ACCOUNTS_HOST}/oauth/v2/token
        revoke_url: https://{ZOHO_ACCOUNTS_HOST}/oauth/v2/token/revoke
        revocation: {token: refresh}
        replay: reusable
        authorization_endpoint: https://{ZOHO_ACCOUNTS_HOST}/oauth/v2/auth?access_type=offline&prompt=consent
        authorization_scopes: [ZohoCRM.modules.ALL]
        login:
          redirect_port: exact
          scope_separator: ","
          connection:
            - {setting: ZOHO_ACCOUNTS_HOST, from: redirect, field: accounts-server, hosts: [accounts.zoho.com, accounts.zoho.eu, accounts.zoho.in, accounts.zoho.com.au, accounts.zoho.jp, accounts.zoho.com.cn, accounts.zoho.sa, accounts.zoho.uk, accounts.zohocloud.ca]}
            - {setting: ZOHO_API_DOMAIN, from: token, field: api_domain, hosts: ["*.zohoapis.com", "*.zohoapis.eu", "*.zohoapis.in", "*.zohoapis.com.au", "*.zohoapis.jp", "*.zohoapis.com.cn", "*.zohoapis.sa", "*.zohoapis.uk", "*.zohoapis.ca", api.zoho.com, api.zoho.eu, api.zoho.in, api.zoho.com.au, api.zoho.jp, api.zoho.com.cn, api.zoho.sa, api.zoho.uk]}
            - {setting: ZOHO_API_HOST, from: token, field: api_domain, hosts: ["*.zohoapis.com", "*.zohoapis.eu", "*.zohoapis.in", "*.zohoapis.com.au", "*.zohoapis.jp", "*.zohoapis.com.cn", "*.zohoapis.sa", "*.zohoapis.uk", "*.zohoapis.ca", api.zoho.com, api.zoho.eu, api.zoho.in, api.zoho.com.au, api.zoho.jp, api.zoho.com.cn, api.zoho.sa, api.zoho.uk]}
        material:
          - {name: client_id, aliases: [ZOHO_CLIENT_ID], required: true}
          - {name: client_secret, aliases: [ZOHO_CLIENT_SECRET], required: true, secret: true}
          - {name: refresh_token, aliases: [ZOHO_REFRESH_TOKEN], required: true, secret: true}
config:
  - {name: ZOHO_ACCOUNTS_HOST, aliases: [accounts_host], description: The accounts server of the data center, one_of: [accounts.zoho.com, accounts.zoho.eu, accounts.zoho.in, accounts.zoho.com.au, accounts.zoho.jp, accounts.zoho.com.cn, accounts.zoho.sa, accounts.zoho.uk, accounts.zohocloud.ca], default: accounts.zoho.com}
  - {name: ZOHO_API_DOMAIN, aliases: [api_domain], description: The URL of the data center's API; set automatically at login, format: url, env_vars: [ZOHO_API_DOMAIN]}
  - {name: ZOHO_API_HOST, description: The host of that URL; set automatically at login, format: host}
endpoints:
  - {host: "*.zohoapis.com", port: 443, protocol: rest}
  - {host: "*.zohoapis.eu", port: 443, protocol: rest}
  - {host: "*.zohoapis.in", port: 443, protocol: rest}
  - {host: "*.zohoapis.com.au", port: 443, protocol: rest}
  - {host: "*.zohoapis.jp", port: 443, protocol: rest}
  - {host: "*.zohoapis.com.cn", port: 443, protocol: rest}
  - {host: "*.zohoapis.sa", port: 443, protocol: rest}
  - {host: "*.zohoapis.uk", port: 443, protocol: rest}
  - {host: "*.zohoapis.ca", port: 443, protocol: rest}
  - {host: "{ZOHO_API_HOST}", port: 443, protocol: rest}
discovery:
  credentials: [access_token]
annotations:
  documentation: https://www.zoho.com/accounts/protocol/oauth/devices/refresh-access-token.html
  access_token_lifetime: 1 h
  refresh_token: stays the same; 10 access tokens in 10 minutes
  tested: simulation
  verified: vendor
  sources: |-
    https://www.zoho.com/accounts/protocol/oauth/multi-dc.html
    https://www.zoho.com/accounts/protocol/oauth/multi-dc/client-authorization.html
    pypi:zohocrmsdk8-0@7.0.0
    https://github.com/NangoHQ/nango/blob/2f4c0af/packages/providers/providers.yaml
