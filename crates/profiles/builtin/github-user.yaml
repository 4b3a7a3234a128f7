id: github-user
display_name: GitHub user
description: GitHub as a user of a GitHub App
category: source-control
credentials:
  - name: access_token
    description: A user access token of an app whose tokens expire
    env_vars: [GITHUB_TOKEN, GH_TOKEN]
    required: true
    auth_style: bearer
    refresh:
      - strategy: oauth2-refresh-token
        token_url: https://github.com/login/oauth/access_token
        revoke_url: https://api.github.com/applications
        revocation: {format: github, token: access, reach: account}
        ends_old_token: true
        authorization_endpoint: https://github.com/login/oauth/authorize
        device_authorization_endpoint: https://github.com/login/device/code
        login_idle_days: 184
        login:
          redirect_port: exact
        variants:
          - when: {GITHUB_HOST: ["*"]}
            token_url: https://{GITHUB_HOST}/login/oauth/access_token
            revoke_url: https://{GITHUB_HOST}/api/v3/applications
            authorization_endpoint: https://{GITHUB_HOST}/login/oauth/authorize
            device_authorization_endpoint: https://{GITHUB_HOST}/login/device/code
        material:
          - {name: client_id, aliases: [GITHUB_CLIENT_ID], required: true}
          - {name: client_secret, aliases: [GITHUB_CLIENT_SECRET], required: true, secret: true}
          - {name: refresh_token, aliases: [GITHUB_REFRESH_TOKEN], required: true, secret: true}
config:
  - {name: GITHUB_HOST, aliases: [GH_HOST, github_host], description: The host of an Enterprise Server; it must be listed in issuers.allow_endpoints on the replicas, format: host}
endpoints:
  - {host: api.github.com, port: 443, protocol: rest}
  - {host: uploads.github.com, port: 443, protocol: rest}
  - {host: github.com, port: 443, protocol: rest}
  - {host: "{GITHUB_HOST}", port: 443, protocol: rest}
  - {host: raw.githubusercontent.com, port: 443, protocol: rest}
  - {host: media.githubusercontent.com, port: 443, protocol: rest}
  - {host: codeload.github.com, port: 443, protocol: rest}
  - {host: "*.pkg.github.com", port: 443, protocol: rest}
  # GitHub's MCP server.
  - {host: api.githubcopilot.com, port: 443, protocol: rest}
  # GHE.com, and servers with subdomain isolation. A wildcard would include Pages, which serves users' own content.
  - {host: "api.{GITHUB_HOST}", port: 443, protocol: rest}
  - {host: "uploads.{GITHUB_HOST}", port: 443, protocol: rest}
  - {host: "raw.{GITHUB_HOST}", port: 443, protocol: rest}
  - {host: "media.{GITHUB_HOST}", port: 443, protocol: rest}
  - {host: "codeload.{GITHUB_HOST}", port: 443, protocol: rest}
  - {host: "npm.{GITHUB_HOST}", port: 443, protocol: rest}
  - {host: "maven.{GITHUB_HOST}", port: 443, protocol: rest}
  - {host: "nuget.{GITHUB_HOST}", port: 443, protocol: rest}
  - {host: "rubygems.{GITHUB_HOST}", port: 443, protocol: rest}
  - {host: "copilot-api.{GITHUB_HOST}", port: 443, protocol: rest}
servers:
  # A token that github.com has issued is valid there, whatever the setting says.
  - when: {token_url: [github.com, "**.github.com"]}
  - when: {token_url: ["**/api/v3", "**.ghe.com"]}
    replaces: [github.com, githubusercontent.com, githubcopilot.com]
  - when: {GITHUB_HOST: ["", github.com, "**.github.com"]}
  - replaces: [github.com, githubusercontent.com, githubcopilot.com]
discovery:
  credentials: [access_token]
annotations:
  documentation: https://docs.github.com/en/apps/creating-github-apps/authenticating-with-a-github-app/refreshing-user-access-tokens
  access_token_lifetime: 8 h
  refresh_token: replaced at each use
  tested: simulation
  verified: vendor
  sources: |-
    https://github.com/github/docs/blob/0b0c81e/content/apps/creating-github-apps/authenticating-with-a-github-app/refreshing-user-access-tokens.md
    npm:@octokit/oauth-methods@6.0.5
    https://github.com/NangoHQ/nango/blob/2f4c0af/packages/providers/providers.yaml
