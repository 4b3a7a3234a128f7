id: slack
display_name: Slack
description: "Slack's API, as the app's bot; the type slack-user logs in as a user"
category: messaging
credentials:
  - name: access_token
    description: An access token of an app with token rotation
    env_vars: [SLACK_BOT_TOKEN, SLACK_TOKEN]
    required: true
    auth_style: bearer
    refresh:
      - strategy: oauth2-refresh-token
        token_url: https://slack.com/api/oauth.v2.access
        revoke_url: https://slack.com/api/auth.revoke
        revocation: {format: bearer}
        authorization_endpoint: https://slack.com/oauth/v2/authorize
        scopes_required: true
        # Only the refresh tokens of apps with PKCE expire.
        login_idle_days: 30
        # With PKCE, a loopback address is a desktop redirect, which gets no bot scopes.
        login:
          redirect_uris: [https]
          pkce: false
          scope_separator: ","
        material:
          - {name: client_id, aliases: [SLACK_CLIENT_ID], required: true}
          - {name: client_secret, aliases: [SLACK_CLIENT_SECRET], required: true, secret: true}
          - {name: refresh_token, aliases: [SLACK_REFRESH_TOKEN], required: true, secret: true}
endpoints:
  - {host: slack.com, port: 443, protocol: rest}
  - {host: files.slack.com, port: 443, protocol: rest}
# Errors have status 200. Slack's SDKs send the token in the form, too.
refusals:
  - {status: 200, field: error, values: [token_expired, token_revoked, invalid_auth]}
token_fields: [token]
discovery:
  credentials: [access_token]
annotations:
  documentation: https://docs.slack.dev/authentication/using-token-rotation
  access_token_lifetime: 12 h
  tested: simulation
  refresh_token: "replaced at each use; only apps with token rotation get one"
  verified: vendor
  sources: |-
    https://docs.slack.dev/authentication/using-token-rotation
    https://docs.slack.dev/changelog/2026/03/30/pkce
    pypi:slack-sdk@3.53.0
    https://github.com/NangoHQ/nango/blob/2f4c0af/packages/providers/providers.yaml
