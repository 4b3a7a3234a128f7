id: github
aliases: [github-token, gh]
display_name: GitHub
description: GitHub's API and repositories, with a personal access token
category: source-control
credentials:
  - name: api_token
    description: A personal access token, preferably a fine-grained one with an expiry date
    env_vars: [GITHUB_TOKEN, GH_TOKEN]
    required: true
    auth_style: bearer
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
  - when: {GITHUB_HOST: ["", github.com, "**.github.com"]}
  - replaces: [github.com, githubusercontent.com, githubcopilot.com]
discovery:
  credentials: [api_token]
annotations:
  documentation: https://docs.github.com/en/authentication/keeping-your-account-and-data-secure/managing-your-personal-access-tokens
  verified: second-hand
  sources: |-
    https://github.com/NangoHQ/nango/blob/2f4c0af/packages/providers/providers.yaml
