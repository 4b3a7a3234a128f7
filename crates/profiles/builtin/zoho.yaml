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
        replay: reusable
        authorization_endpoint: https://{ZOHO_ACCOUNTS_HOST}/oauth/v2/auth?access_type=offline
        authorization_scopes: [ZohoCRM.modules.ALL]
        material:
          - {name: client_id, aliases: [ZOHO_CLIENT_ID], required: true}
          - {name: client_secret, aliases: [ZOHO_CLIENT_SECRET], required: true, secret: true}
          - {name: refresh_token, aliases: [ZOHO_REFRESH_TOKEN], required: true, secret: true}
config:
  - {name: ZOHO_ACCOUNTS_HOST, aliases: [accounts_host], description: The accounts server of the data center, one_of: [accounts.zoho.com, accounts.zoho.eu, accounts.zoho.in, accounts.zoho.com.au], default: accounts.zoho.com}
endpoints:
  - {host: www.zohoapis.com, port: 443, protocol: rest}
  - {host: www.zohoapis.eu, port: 443, protocol: rest}
  - {host: www.zohoapis.in, port: 443, protocol: rest}
  - {host: www.zohoapis.com.au, port: 443, protocol: rest}
discovery:
  credentials: [access_token]
annotations:
  documentation: https://www.zoho.com/accounts/protocol/oauth/devices/refresh-access-token.html
  access_token_lifetime: 1 h
  refresh_token: stays the same; 10 access tokens in 10 minutes
  tested: simulation
