# A custom domain needs a profile of its own.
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
        material:
          - {name: client_id, aliases: [AUTH0_CLIENT_ID], required: true}
          - {name: client_secret, aliases: [AUTH0_CLIENT_SECRET], secret: true}
          - {name: refresh_token, aliases: [AUTH0_REFRESH_TOKEN], required: true, secret: true}
config:
  - {name: AUTH0_TENANT, aliases: [tenant], description: The name of the tenant, required: true, format: label}
  - {name: AUTH0_REGION, aliases: [region], description: The region in the domain of the tenant, format: label, default: us}
endpoints:
  - {host: "{AUTH0_TENANT}.{AUTH0_REGION}.auth0.com", port: 443, protocol: rest}
discovery:
  credentials: [access_token]
annotations:
  documentation: https://auth0.com/docs/secure/tokens/refresh-tokens/refresh-token-rotation
  access_token_lifetime: 24 h
  refresh_token: replaced at each use if the application has refresh token rotation
  tested: simulation
