# For an Enterprise Server, the operator gives its API as the token endpoint: https://HOST/api/v3
id: github-app
aliases: [github-installation]
display_name: GitHub App
description: GitHub's API and repositories, as an installation of an app
category: source-control
credentials:
  - name: installation_token
    description: An installation access token
    env_vars: [GITHUB_TOKEN, GH_TOKEN]
    required: true
    auth_style: bearer
    refresh:
      strategy: github-app-installation
      narrow: {keys: [repositories, repository_ids, permissions]}
      token_url_from_operator: true
      revoke_url: https://api.github.com/installation/token
      material:
        - name: app_id
          aliases: [GITHUB_APP_ID, GITHUB_APP_CLIENT_ID]
          description: The app's client id (preferred) or app id
          required: true
        - name: private_key
          aliases:
            - GITHUB_APP_PRIVATE_KEY
            - GITHUB_APP_PRIVATE_KEY_PATH
            - GITHUB_APP_KEY
            - GITHUB_PRIVATE_KEY
          description: The app's private key, in PEM
          required: true
          secret: true
        - name: installation_id
          aliases: [GITHUB_APP_INSTALLATION_ID, GITHUB_INSTALLATION_ID]
          description: The numeric id of the installation
          required: true
          format: integer
        - name: repositories
          description: Restricts the token to these repositories, separated by commas
        - name: repository_ids
          description: Restricts the token to these repository ids, separated by commas
        - name: permissions
          description: Restricts the token to these permissions, as JSON
config:
  - name: GITHUB_HOST
    aliases: [GH_HOST, github_host]
    description: The host of an Enterprise Server
    format: host
endpoints:
  - {host: "{GITHUB_HOST}", port: 443, protocol: rest}
  - {host: api.github.com, port: 443, protocol: rest}
  - {host: uploads.github.com, port: 443, protocol: rest}
  - {host: github.com, port: 443, protocol: rest}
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
  - when: {token_url: [""], strategy: [github-app-installation]}
  # A local address may be a proxy for github.com.
  - when: {token_url: [localhost, "127.*.*.*", "::1"], GITHUB_HOST: ["", github.com, "**.github.com"]}
  - when: {token_url: ["**/api/v3", "**.ghe.com"]}
    replaces: [github.com, githubusercontent.com, githubcopilot.com]
  - when: {GITHUB_HOST: ["", github.com, "**.github.com"]}
  - replaces: [github.com, githubusercontent.com, githubcopilot.com]
annotations:
  documentation: https://docs.github.com/en/apps/creating-github-apps/authenticating-with-a-github-app/generating-an-installation-access-token-for-a-github-app
  access_token_lifetime: 1 h
  tested: simulation
  verified: vendor
  sources: |-
    npm:@octokit/auth-app@8.3.1
    https://github.com/NangoHQ/nango/blob/2f4c0af/packages/providers/providers.yaml
