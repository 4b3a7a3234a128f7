id: atlassian
aliases: [jira, confluence]
display_name: Atlassian
description: Jira and Confluence in the cloud
category: knowledge
credentials:
  - name: access_token
    env_vars: [ATLASSIAN_ACCESS_TOKEN]
    required: true
    auth_style: bearer
    refresh:
      - strategy: oauth2-refresh-token
        token_url: https://auth.atlassian.com/oauth/token
        replay: grace
        replay_grace_seconds: 600
        authorization_endpoint: https://auth.atlassian.com/authorize?audience=api.atlassian.com&prompt=consent
        authorization_scopes: [offline_access, "read:jira-work", "write:jira-work"]
        login_idle_days: 90
        login_lifetime_days: 365
        login:
          redirect_port: exact
          connection:
            - {setting: ATLASSIAN_CLOUD_ID, from: api, url: "https://api.atlassian.com/oauth/token/accessible-resources", field: "0.id"}
        material:
          - {name: client_id, aliases: [ATLASSIAN_CLIENT_ID], required: true}
          - {name: client_secret, aliases: [ATLASSIAN_CLIENT_SECRET], required: true, secret: true}
          - {name: refresh_token, aliases: [ATLASSIAN_REFRESH_TOKEN], required: true, secret: true}
          - {name: request_format, default: json}
config:
  - {name: ATLASSIAN_CLOUD_ID, aliases: [cloud_id], description: The site in the paths of the API; set to the first one available at login, format: segment, env_vars: [ATLASSIAN_CLOUD_ID]}
endpoints:
  - {host: api.atlassian.com, port: 443, protocol: rest}
# Confluence answers an expired token with 403 or 404 (n8n-io/n8n#37776). A 404 cannot be told from a missing page, and
# the agent sends no expired token.
refusals:
  - {status: 403, field: message, values: ["Current user not permitted to use Confluence*"]}
  - {status: 401, field: message, values: ["*scope does not match*"], token_is_valid: true}
discovery:
  credentials: [access_token]
annotations:
  documentation: https://developer.atlassian.com/cloud/jira/platform/oauth-2-3lo-apps/
  access_token_lifetime: 1 h
  refresh_token: replaced at each use
  tested: simulation
  unclear: "Only older versions of the documentation say that a grant expires after 365 days."
  verified: second-hand
  sources: |-
    https://mrrefactoring.github.io/jira.js/guide/oauth2-authentication
    https://github.com/NangoHQ/nango/blob/2f4c0af/packages/providers/providers.yaml
