id: x
aliases: [twitter]
display_name: X
description: "Posts on X, formerly Twitter"
category: messaging
credentials:
  - name: access_token
    env_vars: [X_ACCESS_TOKEN]
    required: true
    auth_style: bearer
    refresh:
      - strategy: oauth2-refresh-token
        token_url: https://api.x.com/2/oauth2/token
        revoke_url: https://api.x.com/2/oauth2/revoke
        authorization_endpoint: https://x.com/i/oauth2/authorize
        authorization_scopes: [tweet.read, users.read, offline.access]
        login:
          redirect_port: exact
        material:
          - {name: client_id, aliases: [X_CLIENT_ID], required: true}
          - {name: client_secret, aliases: [X_CLIENT_SECRET], description: The client secret; omit it for a public client, secret: true}
          - {name: refresh_token, aliases: [X_REFRESH_TOKEN], required: true, secret: true}
          - {name: client_auth, default: client_secret_basic}
endpoints:
  - {host: api.x.com, port: 443, protocol: rest}
  - {host: api.twitter.com, port: 443, protocol: rest}
discovery:
  credentials: [access_token]
annotations:
  documentation: https://docs.x.com/fundamentals/authentication/oauth-2-0/authorization-code
  access_token_lifetime: 2 h
  refresh_token: replaced at each use
  tested: simulation
  verified: vendor
  sources: |-
    npm:@xdevplatform/xdk@0.6.6
    https://github.com/NangoHQ/nango/blob/2f4c0af/packages/providers/providers.yaml
