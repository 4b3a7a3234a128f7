id: gitlab
display_name: GitLab
description: Repositories and pipelines on GitLab
category: source-control
credentials:
  - name: access_token
    env_vars: [GITLAB_TOKEN, GITLAB_ACCESS_TOKEN]
    required: true
    auth_style: bearer
    refresh:
      - strategy: oauth2-refresh-token
        token_url: https://gitlab.com/oauth/token
        ends_old_token: true
        revoke_url: https://gitlab.com/oauth/revoke
        authorization_endpoint: https://gitlab.com/oauth/authorize
        device_authorization_endpoint: https://gitlab.com/oauth/authorize_device
        authorization_scopes: [api]
        variants:
          - when: {GITLAB_HOST: ["*"]}
            token_url: https://{GITLAB_HOST}/oauth/token
            revoke_url: https://{GITLAB_HOST}/oauth/revoke
            authorization_endpoint: https://{GITLAB_HOST}/oauth/authorize
            device_authorization_endpoint: https://{GITLAB_HOST}/oauth/authorize_device
        login:
          redirect_port: exact
        material:
          - {name: client_id, aliases: [GITLAB_CLIENT_ID], required: true}
          - {name: client_secret, aliases: [GITLAB_CLIENT_SECRET], secret: true}
          - {name: refresh_token, aliases: [GITLAB_REFRESH_TOKEN], required: true, secret: true}
config:
  - {name: GITLAB_HOST, aliases: [gitlab_host], description: The host of a self-managed server; it must be listed in issuers.allow_endpoints on the replicas, format: host, default: gitlab.com}
endpoints:
  # The API takes the paths of projects and files as one segment, as in /projects/acme%2Fapi.
  - {host: "{GITLAB_HOST}", port: 443, protocol: rest, allow_encoded_slash: true}
discovery:
  credentials: [access_token]
annotations:
  documentation: https://docs.gitlab.com/api/oauth2/
  access_token_lifetime: 2 h
  refresh_token: replaced at each use
  tested: simulation
  verified: vendor
  sources: |-
    https://github.com/gitlabhq/gitlabhq/blob/00726cc/doc/api/oauth2.md
    https://github.com/NangoHQ/nango/blob/2f4c0af/packages/providers/providers.yaml
