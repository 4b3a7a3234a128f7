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
endpoints:
  - {host: api.github.com, port: 443, protocol: rest}
  - {host: uploads.github.com, port: 443, protocol: rest}
  - {host: github.com, port: 443, protocol: rest}
  - {host: raw.githubusercontent.com, port: 443, protocol: rest}
  - {host: media.githubusercontent.com, port: 443, protocol: rest}
  - {host: codeload.github.com, port: 443, protocol: rest}
  - {host: "*.pkg.github.com", port: 443, protocol: rest}
  # GitHub's MCP server.
  - {host: api.githubcopilot.com, port: 443, protocol: rest}
discovery:
  credentials: [api_token]
annotations:
  documentation: https://docs.github.com/en/authentication/keeping-your-account-and-data-secure/managing-your-personal-access-tokens
  verified: second-hand
  sources: |-
    https://github.com/NangoHQ/nango/blob/2f4c0af/packages/providers/providers.yaml
