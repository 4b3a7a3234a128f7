id: keycloak
display_name: Keycloak
description: An API that accepts tokens of a Keycloak realm
category: other
credentials:
  - name: access_token
    env_vars: [KEYCLOAK_ACCESS_TOKEN]
    required: true
    auth_style: bearer
    refresh:
      - strategy: oauth2-client-credentials
        token_url: https://{KEYCLOAK_HOST}/realms/{KEYCLOAK_REALM}/protocol/openid-connect/token
        replay: reusable
        material:
          - {name: client_id, aliases: [KEYCLOAK_CLIENT_ID], required: true}
          - {name: client_secret, aliases: [KEYCLOAK_CLIENT_SECRET], required: true, secret: true}
      - strategy: oauth2-refresh-token
        narrow: {keys: [scope, audience], by: [token-exchange]}
        token_url: https://{KEYCLOAK_HOST}/realms/{KEYCLOAK_REALM}/protocol/openid-connect/token
        revoke_url: https://{KEYCLOAK_HOST}/realms/{KEYCLOAK_REALM}/protocol/openid-connect/revoke
        authorization_endpoint: https://{KEYCLOAK_HOST}/realms/{KEYCLOAK_REALM}/protocol/openid-connect/auth
        device_authorization_endpoint: https://{KEYCLOAK_HOST}/realms/{KEYCLOAK_REALM}/protocol/openid-connect/auth/device
        authorization_scopes: [offline_access]
        material:
          - {name: client_id, aliases: [KEYCLOAK_CLIENT_ID], required: true}
          - {name: client_secret, aliases: [KEYCLOAK_CLIENT_SECRET], secret: true}
          - {name: refresh_token, aliases: [KEYCLOAK_REFRESH_TOKEN], required: true, secret: true}
config:
  - {name: KEYCLOAK_HOST, aliases: [host], description: The host of Keycloak; it must be listed in issuers.allow_endpoints on the replicas, required: true, format: host}
  - {name: KEYCLOAK_REALM, aliases: [realm], description: The realm, required: true, format: segment}
  - {name: API_HOST, aliases: [api_host], description: The host at which sandboxes may use the token, format: host}
endpoints:
  - {host: "{API_HOST}", port: 443, protocol: rest}
discovery:
  credentials: [access_token]
annotations:
  documentation: https://www.keycloak.org/securing-apps/oidc-layers
  access_token_lifetime: 5 min
  refresh_token: replaced at each use; a used one works unless the realm revokes refresh tokens
  unclear: All lifetimes are settings of the realm.
  tested: simulation
  verified: vendor
  sources: |-
    npm:keycloak-js@26.2.5
