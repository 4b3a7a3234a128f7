id: square
display_name: Square
description: Payments and orders of a Square seller
category: data
credentials:
  - name: access_token
    env_vars: [SQUARE_ACCESS_TOKEN]
    required: true
    auth_style: bearer
    refresh:
      - strategy: oauth2-refresh-token
        token_url: https://{SQUARE_HOST}/oauth2/token
        revoke_url: https://{SQUARE_HOST}/oauth2/revoke
        revocation: {format: square, token: access, reach: account}
        # A refresh token does not show whether its login used PKCE, which makes it single-use.
        former_replay: reusable
        authorization_endpoint: https://{SQUARE_HOST}/oauth2/authorize
        # Only the refresh tokens of the PKCE flow expire.
        login_idle_days: 90
        login:
          redirect_uris: [https, localhost]
          redirect_port: exact
          pkce: false
          parameters: {session: "false"}
        material:
          - {name: client_id, aliases: [SQUARE_CLIENT_ID], required: true}
          - {name: client_secret, aliases: [SQUARE_CLIENT_SECRET], description: Required to log in; not required for a refresh token from the PKCE flow, secret: true}
          - {name: refresh_token, aliases: [SQUARE_REFRESH_TOKEN], required: true, secret: true}
          - {name: request_format, default: json}
config:
  - {name: SQUARE_HOST, aliases: [host], description: Production or the sandbox, one_of: [connect.squareup.com, connect.squareupsandbox.com], default: connect.squareup.com}
endpoints:
  - {host: "{SQUARE_HOST}", port: 443, protocol: rest}
discovery:
  credentials: [access_token]
annotations:
  documentation: https://developer.squareup.com/reference/square/o-auth/obtain-token
  access_token_lifetime: 30 days
  tested: simulation
  refresh_token: "stays the same; one of the PKCE flow is replaced at each use"
  verified: vendor
  sources: |-
    https://developer.squareup.com/docs/oauth-api/overview
    pypi:squareup@46.1.0.20261118
    https://github.com/NangoHQ/nango/blob/2f4c0af/packages/providers/providers.yaml
