id: cognito
display_name: Amazon Cognito
description: An API that accepts tokens of a Cognito user pool
category: other
credentials:
  - name: access_token
    env_vars: [COGNITO_ACCESS_TOKEN]
    required: true
    auth_style: bearer
    refresh:
      - strategy: oauth2-client-credentials
        token_url: https://{COGNITO_DOMAIN}.auth.{COGNITO_REGION}.amazoncognito.com/oauth2/token
        replay: reusable
        variants:
          - when: {COGNITO_CUSTOM_DOMAIN: ["*"]}
            token_url: https://{COGNITO_CUSTOM_DOMAIN}/oauth2/token
        material:
          - {name: client_id, aliases: [COGNITO_CLIENT_ID], required: true}
          - {name: client_secret, aliases: [COGNITO_CLIENT_SECRET], required: true, secret: true}
          - {name: client_auth, default: client_secret_basic}
      - strategy: oauth2-refresh-token
        token_url: https://{COGNITO_DOMAIN}.auth.{COGNITO_REGION}.amazoncognito.com/oauth2/token
        revoke_url: https://{COGNITO_DOMAIN}.auth.{COGNITO_REGION}.amazoncognito.com/oauth2/revoke
        revocation: {token: refresh, reach: login}
        authorization_endpoint: https://{COGNITO_DOMAIN}.auth.{COGNITO_REGION}.amazoncognito.com/oauth2/authorize
        authorization_scopes: [openid]
        login_lifetime_days: 30
        login:
          redirect_port: exact
        variants:
          - when: {COGNITO_CUSTOM_DOMAIN: ["*"]}
            token_url: https://{COGNITO_CUSTOM_DOMAIN}/oauth2/token
            revoke_url: https://{COGNITO_CUSTOM_DOMAIN}/oauth2/revoke
            authorization_endpoint: https://{COGNITO_CUSTOM_DOMAIN}/oauth2/authorize
        material:
          - {name: client_id, aliases: [COGNITO_CLIENT_ID], required: true}
          - {name: client_secret, aliases: [COGNITO_CLIENT_SECRET], description: The client secret; omit it for a public client, secret: true}
          - {name: refresh_token, aliases: [COGNITO_REFRESH_TOKEN], required: true, secret: true}
          - {name: client_auth, default: client_secret_basic}
config:
  - {name: COGNITO_DOMAIN, aliases: [domain], description: "The domain prefix of the user pool, unless it has a custom domain", format: label}
  - {name: COGNITO_REGION, aliases: [region, AWS_REGION], description: The region of the domain prefix, format: label}
  - {name: API_HOST, aliases: [api_host], description: The host at which sandboxes may use the token, format: host}
  - {name: COGNITO_CUSTOM_DOMAIN, aliases: [custom_domain], description: The custom domain of the user pool; it must be listed in issuers.allow_endpoints on the replicas, format: host}
endpoints:
  - {host: "{API_HOST}", port: 443, protocol: rest}
discovery:
  credentials: [access_token]
annotations:
  documentation: https://docs.aws.amazon.com/cognito/latest/developerguide/token-endpoint.html
  access_token_lifetime: 1 h
  refresh_token: "stays the same, or is replaced at each use with refresh token rotation"
  tested: simulation
  verified: second-hand
  sources: |-
    pypi:botocore@1.45.8
    https://github.com/NangoHQ/nango/blob/2f4c0af/packages/providers/providers.yaml
