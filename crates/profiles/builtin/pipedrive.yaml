id: pipedrive
display_name: Pipedrive
description: Deals and contacts on Pipedrive
category: data
credentials:
  - name: access_token
    env_vars: [PIPEDRIVE_ACCESS_TOKEN]
    required: true
    auth_style: bearer
    refresh:
      - strategy: oauth2-refresh-token
        token_url: https://oauth.pipedrive.com/oauth/token
        revoke_url: https://oauth.pipedrive.com/oauth/revoke
        revocation: {token: refresh, reach: account}
        authorization_endpoint: https://oauth.pipedrive.com/oauth/authorize
        login_idle_days: 60
        login:
          redirect_port: exact
          pkce: false
          connection:
            - {setting: PIPEDRIVE_API_DOMAIN, from: token, field: api_domain, hosts: ["*.pipedrive.com"]}
        material:
          - {name: client_id, aliases: [PIPEDRIVE_CLIENT_ID], required: true}
          - {name: client_secret, aliases: [PIPEDRIVE_CLIENT_SECRET], required: true, secret: true}
          - {name: refresh_token, aliases: [PIPEDRIVE_REFRESH_TOKEN], required: true, secret: true}
          - {name: client_auth, default: client_secret_basic}
config:
  - {name: PIPEDRIVE_API_DOMAIN, aliases: [api_domain], description: The URL of the company's API; set automatically at login, format: url, env_vars: [PIPEDRIVE_API_DOMAIN]}
endpoints:
  - {host: api.pipedrive.com, port: 443, protocol: rest}
  - {host: "*.pipedrive.com", port: 443, protocol: rest}
discovery:
  credentials: [access_token]
annotations:
  documentation: https://pipedrive.readme.io/docs/marketplace-oauth-authorization
  access_token_lifetime: 1 h
  unclear: The documentation does not say if a used refresh token works again.
  tested: simulation
  verified: vendor
  sources: |-
    npm:pipedrive@33.7.0
    https://github.com/NangoHQ/nango/blob/2f4c0af/packages/providers/providers.yaml
