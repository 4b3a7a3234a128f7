id: salesforce
display_name: Salesforce
description: The APIs of a Salesforce org
category: data
credentials:
  - name: access_token
    env_vars: [SALESFORCE_ACCESS_TOKEN]
    required: true
    auth_style: bearer
    refresh:
      - strategy: oauth2-refresh-token
        token_url: https://login.salesforce.com/services/oauth2/token
        revoke_url: https://login.salesforce.com/services/oauth2/revoke
        authorization_endpoint: https://login.salesforce.com/services/oauth2/authorize
        variants:
          - when: {SALESFORCE_DOMAIN: ["*"]}
            token_url: https://{SALESFORCE_DOMAIN}.my.salesforce.com/services/oauth2/token
            revoke_url: https://{SALESFORCE_DOMAIN}.my.salesforce.com/services/oauth2/revoke
            authorization_endpoint: https://{SALESFORCE_DOMAIN}.my.salesforce.com/services/oauth2/authorize
        authorization_scopes: [api, refresh_token]
        login:
          redirect_uris: [localhost, https]
          redirect_port: exact
          connection:
            - {setting: SALESFORCE_INSTANCE_URL, from: token, field: instance_url, hosts: ["**.salesforce.com"]}
            - {setting: SALESFORCE_API_HOST, from: token, field: instance_url, hosts: ["**.salesforce.com"]}
        material:
          - {name: client_id, aliases: [SALESFORCE_CLIENT_ID], required: true}
          - {name: client_secret, aliases: [SALESFORCE_CLIENT_SECRET], required: true, secret: true}
          - {name: refresh_token, aliases: [SALESFORCE_REFRESH_TOKEN], required: true, secret: true}
      - strategy: oauth2-client-credentials
        token_url: https://{SALESFORCE_DOMAIN}.my.salesforce.com/services/oauth2/token
        replay: reusable
        material:
          - {name: client_id, aliases: [SALESFORCE_CLIENT_ID], required: true}
          - {name: client_secret, aliases: [SALESFORCE_CLIENT_SECRET], required: true, secret: true}
config:
  - {name: SALESFORCE_DOMAIN, aliases: [domain], description: "The name before .my.salesforce.com: acme, acme--uat.sandbox or acme-dev-ed.develop. Client credentials and sandboxes need it; without it, users of any org log in at login.salesforce.com", format: subdomain}
  - {name: SALESFORCE_INSTANCE_URL, aliases: [instance_url], description: The URL of the org's API; set automatically at login, format: url, env_vars: [SALESFORCE_INSTANCE_URL]}
  - {name: SALESFORCE_API_HOST, description: The host of that URL; set automatically at login, format: host}
endpoints:
  - {host: "{SALESFORCE_DOMAIN}.my.salesforce.com", port: 443, protocol: rest}
  - {host: "{SALESFORCE_API_HOST}", port: 443, protocol: rest}
# The REST API answers 401, the identity endpoints 403.
refusals:
  - {status: 403, values: [Bad_OAuth_Token]}
discovery:
  credentials: [access_token]
annotations:
  documentation: https://help.salesforce.com/apex/HTViewHelpDoc?id=remoteaccess_oauth_refresh_token_flow.htm
  refresh_token: replaced at each use if the app has refresh token rotation
  unclear: "The response contains no lifetime: the session timeout of the org applies. If it is shorter than an hour, set --max-lifetime."
  tested: simulation
  verified: vendor
  sources: |-
    npm:@salesforce/core@8.32.6
    https://github.com/NangoHQ/nango/blob/2f4c0af/packages/providers/providers.yaml
