id: auth0
display_name: Auth0
description: An API that accepts tokens of an Auth0 tenant
category: other
credentials:
  - name: access_token
    env_vars: [AUTH0_ACCESS_TOKEN]
    required: true
    auth_style: bearer
    refresh:
      - strategy: oauth2-client-credentials
        token_url: https://{AUTH0_TENANT}.{AUTH0_REGION}.auth0.com/oauth/token
        replay: reusable
        variants:
          - when: {AUTH0_DOMAIN: ["*"]}
            token_url: https://{AUTH0_DOMAIN}/oauth/token
        material:
          - {name: client_id, aliases: [AUTH0_CLIENT_ID], required: true}
          - {name: client_secret, aliases: [AUTH0_CLIENT_SECRET], required: true, secret: true}
          - {name: audience, aliases: [AUTH0_AUDIENCE], description: The identifier of the API, required: true}
      - strategy: oauth2-refresh-token
        token_url: https://{AUTH0_TENANT}.{AUTH0_REGION}.auth0.com/oauth/token
        revoke_url: https://{AUTH0_TENANT}.{AUTH0_REGION}.auth0.com/oauth/revoke
        authorization_endpoint: https://{AUTH0_TENANT}.{AUTH0_REGION}.auth0.com/authorize
        device_authorization_endpoint: https://{AUTH0_TENANT}.{AUTH0_REGION}.auth0.com/oauth/device/code
        authorization_scopes: [offline_access]
        login:
          redirect_port: exact
          parameters: {audience: "{audience}"}
        variants:
          - when: {AUTH0_DOMAIN: ["*"]}
            token_url: https://{AUTH0_DOMAIN}/oauth/token
            revoke_url: https://{AUTH0_DOMAIN}/oauth/revoke
            authorization_endpoint: https://{AUTH0_DOMAIN}/authorize
            device_authorization_endpoint: https://{AUTH0_DOMAIN}/oauth/device/code
        material:
          - {name: client_id, aliases: [AUTH0_CLIENT_ID], required: true}
          - {name: client_secret, aliases: [AUTH0_CLIENT_SECRET], secret: true}
          - {name: refresh_token, aliases: [AUTH0_REFRESH_TOKEN], required: true, secret: true}
          - {name: audience, aliases: [AUTH0_AUDIENCE], description: "The identifier of the API; without it, the token is only for /userinfo"}
config:
  - {name: AUTH0_TENANT, aliases: [tenant], description: "The name of the tenant, unless AUTH0_DOMAIN is given", format: label}
  - {name: AUTH0_REGION, aliases: [region], description: The region in the domain of the tenant, format: label, default: us}
  - {name: AUTH0_DOMAIN, aliases: [domain], description: "A custom domain, or that of a tenant without a region; it must be listed in issuers.allow_endpoints on the replicas", format: host}
  - {name: API_HOST, aliases: [api_host], description: The host of your own API at which sandboxes may use the token, format: host}
endpoints:
  - {host: "{AUTH0_TENANT}.{AUTH0_REGION}.auth0.com", port: 443, protocol: rest}
  - {host: "{AUTH0_DOMAIN}", port: 443, protocol: rest}
  - {host: "{API_HOST}", port: 443, protocol: rest}
discovery:
  credentials: [access_token]
annotations:
  documentation: https://auth0.com/docs/secure/tokens/refresh-tokens/refresh-token-rotation
  access_token_lifetime: 24 h
  refresh_token: replaced at each use if the application has refresh token rotation
  tested: simulation
  verified: vendor
  sources: |-
    pypi:auth0-python@6.8.0
    https://github.com/NangoHQ/nango/blob/2f4c0af/packages/providers/providers.yaml
