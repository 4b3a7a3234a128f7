# The OpenID provider of Evermint's tests as a service. Its API is the UserInfo endpoint /me.
id: test-idp
display_name: OpenID provider on this machine
credentials:
  - name: access_token
    env_vars: [CALENDAR_TOKEN]
    auth_style: bearer
    refresh:
      strategy: oauth2-refresh-token
      token_url_from_operator: true
      material:
        - {name: client_id, required: true}
        - {name: client_secret, secret: true}
        - {name: client_auth}
        - {name: refresh_token, required: true, secret: true}
endpoints:
  - {host: 127.0.0.1, port: 9400, path: /me}
