id: google-workspace
aliases: [gmail, google-drive, google-calendar]
display_name: Google Workspace
description: "Gmail, Drive and Calendar of a user"
category: knowledge
credentials:
  - name: access_token
    env_vars: [GOOGLE_WORKSPACE_ACCESS_TOKEN]
    required: true
    auth_style: bearer
    refresh:
      - strategy: oauth2-refresh-token
        narrow: {keys: [scope], grant: stays}
        token_url: https://oauth2.googleapis.com/token
        replay: reusable
        revoke_url: https://oauth2.googleapis.com/revoke
        revocation: {reach: account}
        authorization_endpoint: https://accounts.google.com/o/oauth2/v2/auth?access_type=offline&prompt=consent
        authorization_scopes: [openid, "https://www.googleapis.com/auth/gmail.readonly", "https://www.googleapis.com/auth/drive.readonly", "https://www.googleapis.com/auth/calendar.readonly"]
        login_idle_days: 180
        material:
          - {name: client_id, aliases: [GOOGLE_CLIENT_ID], required: true}
          - {name: client_secret, aliases: [GOOGLE_CLIENT_SECRET], required: true, secret: true}
          - {name: refresh_token, aliases: [GOOGLE_REFRESH_TOKEN], required: true, secret: true}
endpoints:
  - {host: gmail.googleapis.com, port: 443, protocol: rest}
  - {host: www.googleapis.com, port: 443, protocol: rest}
  - {host: "*.googleapis.com", port: 443, protocol: rest}
discovery:
  credentials: [access_token]
annotations:
  documentation: https://developers.google.com/identity/protocols/oauth2/web-server
  access_token_lifetime: 1 h
  refresh_token: stays the same
  tested: simulation
  verified: vendor
  sources: |-
    pypi:google-auth@2.63.7
    https://github.com/NangoHQ/nango/blob/2f4c0af/packages/providers/providers.yaml
