# The fields that the profile format has gained since release 0.1.0.
id: diary
display_name: The diary
credentials:
  - name: access_token
    env_vars: [DIARY_TOKEN]
    auth_style: bearer
    refresh:
      strategy: oauth2-refresh-token
      token_url: https://login.diary.example/token
      authorization_endpoint: https://login.diary.example/authorize
      device_authorization_endpoint: https://login.diary.example/device
      authorization_scopes: [offline_access]
      login_idle_days: 90
      login_lifetime_days: 365
      replay: reusable
      revoke_url: https://login.diary.example/revoke
      revocation: { format: json, token: refresh, reach: account }
      material:
        - { name: client_id, required: true }
        - { name: refresh_token, aliases: [DIARY_REFRESH_TOKEN], required: true, secret: true }
endpoints:
  - { host: api.diary.example, port: 443, refused_statuses: [403] }
  - { host: "*.diary.example", port: 443 }
servers:
  - keys_only: true
    when: { url: ["{account}.diary.example"] }
    replaces: [diary.example]
    hosts: ["{account}.diary.example"]
