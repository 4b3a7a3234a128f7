id: docusign
display_name: Docusign
description: Envelopes and signatures of a Docusign account
category: other
credentials:
  - name: access_token
    env_vars: [DOCUSIGN_ACCESS_TOKEN]
    required: true
    auth_style: bearer
    refresh:
      - strategy: oauth2-jwt-bearer
        token_url: https://{DOCUSIGN_AUTH_HOST}/oauth/token
        replay: reusable
        material:
          - {name: private_key, aliases: [DOCUSIGN_PRIVATE_KEY], description: "The RSA private key of the integration, in PEM", required: true, secret: true}
          - {name: assertion_issuer, aliases: [DOCUSIGN_INTEGRATION_KEY], description: The integration key, required: true}
          - {name: subject, aliases: [DOCUSIGN_USER_ID], description: The id of the user to act for, required: true}
          - {name: assertion_audience, aliases: [DOCUSIGN_AUTH_HOST]}
          - {name: assertion_claims, default: "{\"scope\":\"signature impersonation\"}"}
      - strategy: oauth2-refresh-token
        token_url: https://{DOCUSIGN_AUTH_HOST}/oauth/token
        authorization_endpoint: https://{DOCUSIGN_AUTH_HOST}/oauth/auth
        authorization_scopes: [signature, extended]
        login_idle_days: 30
        login:
          redirect_uris: [localhost, https]
          redirect_port: exact
          connection:
            - {setting: DOCUSIGN_ACCOUNT_ID, from: api, url: "https://{DOCUSIGN_AUTH_HOST}/oauth/userinfo", field: accounts.0.account_id}
            - {setting: DOCUSIGN_BASE_URI, from: api, url: "https://{DOCUSIGN_AUTH_HOST}/oauth/userinfo", field: accounts.0.base_uri, hosts: ["*.docusign.net"]}
        material:
          - {name: client_id, aliases: [DOCUSIGN_CLIENT_ID], required: true}
          - {name: client_secret, aliases: [DOCUSIGN_CLIENT_SECRET], required: true, secret: true}
          - {name: refresh_token, aliases: [DOCUSIGN_REFRESH_TOKEN], required: true, secret: true}
          - {name: client_auth, default: client_secret_basic}
config:
  - {name: DOCUSIGN_AUTH_HOST, aliases: [auth_host], description: "The account server; account-d.docusign.com for a developer account", one_of: [account.docusign.com, account-d.docusign.com], default: account.docusign.com}
  - {name: DOCUSIGN_ACCOUNT_ID, aliases: [account_id], description: The account in the paths of the API; set to the first one available at login, format: segment, env_vars: [DOCUSIGN_ACCOUNT_ID]}
  - {name: DOCUSIGN_BASE_URI, aliases: [base_uri], description: The URL of the API of that account, format: url, env_vars: [DOCUSIGN_BASE_URI]}
endpoints:
  - {host: "*.docusign.net", port: 443, protocol: rest}
  - {host: "{DOCUSIGN_AUTH_HOST}", port: 443, protocol: rest}
discovery:
  credentials: [access_token]
annotations:
  documentation: https://developers.docusign.com/platform/auth/jwt-get-token/
  access_token_lifetime: 1 h or 8 h
  refresh_token: replaced at each use
  tested: simulation
  verified: vendor
  sources: |-
    pypi:docusign-esign@6.1.0
    https://github.com/NangoHQ/nango/blob/2f4c0af/packages/providers/providers.yaml
