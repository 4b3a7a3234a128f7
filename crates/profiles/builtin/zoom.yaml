id: zoom
display_name: Zoom
description: "Meetings, as an account or as a user"
category: messaging
credentials:
  - name: access_token
    env_vars: [ZOOM_ACCESS_TOKEN]
    required: true
    auth_style: bearer
    refresh:
      - strategy: oauth2-client-credentials
        token_url: https://zoom.us/oauth/token
        replay: reusable
        material:
          - {name: client_id, aliases: [ZOOM_CLIENT_ID], required: true}
          - {name: client_secret, aliases: [ZOOM_CLIENT_SECRET], required: true, secret: true}
          - {name: client_auth, default: client_secret_basic}
          - {name: grant_type, default: account_credentials}
          - {name: param.account_id, aliases: [ZOOM_ACCOUNT_ID, account_id], description: The id of the account, required: true}
      - strategy: oauth2-refresh-token
        token_url: https://zoom.us/oauth/token
        revoke_url: https://zoom.us/oauth/revoke
        authorization_endpoint: https://zoom.us/oauth/authorize
        login_idle_days: 90
        login:
          redirect_port: exact
        material:
          - {name: client_id, aliases: [ZOOM_CLIENT_ID], required: true}
          - {name: client_secret, aliases: [ZOOM_CLIENT_SECRET], description: The client secret; omit it for a public client, secret: true}
          - {name: refresh_token, aliases: [ZOOM_REFRESH_TOKEN], required: true, secret: true}
          - {name: client_auth, default: client_secret_basic}
endpoints:
  - {host: api.zoom.us, port: 443, protocol: rest}
discovery:
  credentials: [access_token]
annotations:
  documentation: https://developers.zoom.us/docs/guides/integrations/oauth/
  access_token_lifetime: 1 h
  refresh_token: replaced at each use
  tested: simulation
  verified: vendor
  sources: |-
    npm:@zoom/rivet@0.4.0
    https://devsupport.zoom.us/hc/en-us/articles/360060332931
    https://github.com/NangoHQ/nango/blob/2f4c0af/packages/providers/providers.yaml
