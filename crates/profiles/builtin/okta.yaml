id: okta
display_name: Okta
description: An API that accepts tokens of an Okta org
category: other
credentials:
  - name: access_token
    env_vars: [OKTA_ACCESS_TOKEN]
    required: true
    auth_style: bearer
    refresh:
      - strategy: oauth2-client-credentials
        token_url: https://{OKTA_ORG}.{OKTA_DOMAIN}/oauth2/{OKTA_AUTHORIZATION_SERVER}/v1/token
        replay: reusable
        # A custom authorization server can have default scopes, so none is required.
        variants:
          - when: {OKTA_CUSTOM_DOMAIN: ["*"]}
            token_url: https://{OKTA_CUSTOM_DOMAIN}/oauth2/{OKTA_AUTHORIZATION_SERVER}/v1/token
        material:
          - {name: client_id, aliases: [OKTA_CLIENT_ID], required: true}
          - {name: client_secret, aliases: [OKTA_CLIENT_SECRET], required: true, secret: true}
          - {name: client_private_key, aliases: [OKTA_PRIVATE_KEY, OKTA_CLIENT_PRIVATEKEY], description: An alternative to client_secret, secret: true}
          - {name: client_key_id, aliases: [OKTA_KEY_ID, OKTA_CLIENT_PRIVATEKEYID]}
          - {name: client_auth, default: client_secret_basic}
          # With this setting, a private key is used at this server, and not at the org's.
          - {name: OKTA_AUTHORIZATION_SERVER, aliases: [authorization_server], format: segment}
      - strategy: oauth2-refresh-token
        token_url: https://{OKTA_ORG}.{OKTA_DOMAIN}/oauth2/{OKTA_AUTHORIZATION_SERVER}/v1/token
        revoke_url: https://{OKTA_ORG}.{OKTA_DOMAIN}/oauth2/{OKTA_AUTHORIZATION_SERVER}/v1/revoke
        authorization_endpoint: https://{OKTA_ORG}.{OKTA_DOMAIN}/oauth2/{OKTA_AUTHORIZATION_SERVER}/v1/authorize
        device_authorization_endpoint: https://{OKTA_ORG}.{OKTA_DOMAIN}/oauth2/{OKTA_AUTHORIZATION_SERVER}/v1/device/authorize
        authorization_scopes: [offline_access]
        login:
          redirect_port: exact
        variants:
          - when: {OKTA_CUSTOM_DOMAIN: ["*"], OKTA_AUTHORIZATION_SERVER: [org]}
            token_url: https://{OKTA_CUSTOM_DOMAIN}/oauth2/v1/token
            revoke_url: https://{OKTA_CUSTOM_DOMAIN}/oauth2/v1/revoke
            authorization_endpoint: https://{OKTA_CUSTOM_DOMAIN}/oauth2/v1/authorize
            device_authorization_endpoint: https://{OKTA_CUSTOM_DOMAIN}/oauth2/v1/device/authorize
          - when: {OKTA_CUSTOM_DOMAIN: ["*"]}
            token_url: https://{OKTA_CUSTOM_DOMAIN}/oauth2/{OKTA_AUTHORIZATION_SERVER}/v1/token
            revoke_url: https://{OKTA_CUSTOM_DOMAIN}/oauth2/{OKTA_AUTHORIZATION_SERVER}/v1/revoke
            authorization_endpoint: https://{OKTA_CUSTOM_DOMAIN}/oauth2/{OKTA_AUTHORIZATION_SERVER}/v1/authorize
            device_authorization_endpoint: https://{OKTA_CUSTOM_DOMAIN}/oauth2/{OKTA_AUTHORIZATION_SERVER}/v1/device/authorize
          - when: {OKTA_AUTHORIZATION_SERVER: [org]}
            token_url: https://{OKTA_ORG}.{OKTA_DOMAIN}/oauth2/v1/token
            revoke_url: https://{OKTA_ORG}.{OKTA_DOMAIN}/oauth2/v1/revoke
            authorization_endpoint: https://{OKTA_ORG}.{OKTA_DOMAIN}/oauth2/v1/authorize
            device_authorization_endpoint: https://{OKTA_ORG}.{OKTA_DOMAIN}/oauth2/v1/device/authorize
        material:
          - {name: client_id, aliases: [OKTA_CLIENT_ID], required: true}
          - {name: client_secret, aliases: [OKTA_CLIENT_SECRET], required: true, secret: true}
          - {name: refresh_token, aliases: [OKTA_REFRESH_TOKEN], required: true, secret: true}
          - {name: client_auth, default: client_secret_basic}
          - {name: OKTA_AUTHORIZATION_SERVER, aliases: [authorization_server], format: segment}
  # Only the org authorization server mints tokens for Okta's own API, and only for service apps with a key:
  # https://developer.okta.com/docs/guides/implement-oauth-for-okta-serviceapp/main/
  - name: service_app_token
    description: A token of a service app for Okta's own API; name its scopes, such as okta.users.read
    env_vars: [OKTA_SERVICE_APP_TOKEN]
    auth_style: bearer
    refresh:
      - strategy: oauth2-client-credentials
        token_url: https://{OKTA_ORG}.{OKTA_DOMAIN}/oauth2/v1/token
        replay: reusable
        scopes_required: true
        variants:
          - when: {OKTA_CUSTOM_DOMAIN: ["*"]}
            token_url: https://{OKTA_CUSTOM_DOMAIN}/oauth2/v1/token
        material:
          - {name: client_id, aliases: [OKTA_CLIENT_ID], required: true}
          - {name: client_private_key, aliases: [OKTA_PRIVATE_KEY, OKTA_CLIENT_PRIVATEKEY], description: "The app's key, as a JWK or in PEM", required: true, secret: true}
          - {name: client_key_id, aliases: [OKTA_KEY_ID, OKTA_CLIENT_PRIVATEKEYID]}
config:
  - {name: OKTA_ORG, aliases: [org], description: The name of the org before its domain, required: true, format: label}
  - {name: OKTA_AUTHORIZATION_SERVER, aliases: [authorization_server], description: "The id of a custom authorization server; use org to log in at the org authorization server, whose tokens are for Okta's API", format: segment, default: default}
  - {name: OKTA_DOMAIN, aliases: [domain], description: The domain of the cell, one_of: [okta.com, oktapreview.com, okta-emea.com, okta-gov.com, okta.mil], default: okta.com}
  - {name: OKTA_CUSTOM_DOMAIN, aliases: [custom_domain], description: A custom domain of the org; it must be listed in issuers.allow_endpoints on the replicas, format: host}
  - {name: API_HOST, aliases: [api_host], description: The host of your own API at which sandboxes may use the token, format: host}
endpoints:
  - {host: "{OKTA_ORG}.{OKTA_DOMAIN}", port: 443, protocol: rest}
  - {host: "{OKTA_CUSTOM_DOMAIN}", port: 443, protocol: rest}
  - {host: "{API_HOST}", port: 443, protocol: rest}
discovery:
  credentials: [access_token]
annotations:
  documentation: https://developer.okta.com/docs/guides/refresh-tokens/main/
  access_token_lifetime: 1 h
  refresh_token: "stays the same, or is replaced at each use"
  unclear: "With rotation, a used refresh token works for 0 to 60 seconds, 30 by default. The profile does not rely on it."
  tested: simulation
  verified: vendor
  sources: |-
    pypi:okta@3.4.6
    https://github.com/NangoHQ/nango/blob/2f4c0af/packages/providers/providers.yaml
