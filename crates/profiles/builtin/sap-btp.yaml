id: sap-btp
aliases: [sap]
display_name: SAP BTP
description: Services on the SAP Business Technology Platform
category: data
credentials:
  - name: access_token
    description: An access token for the OAuth client in a service key
    env_vars: [SAP_ACCESS_TOKEN]
    required: true
    auth_style: bearer
    refresh:
      - strategy: oauth2-client-credentials
        token_url: https://{SAP_SUBDOMAIN}.authentication.{SAP_REGION}.hana.ondemand.com/oauth/token
        replay: reusable
        material:
          - {name: client_id, aliases: [SAP_CLIENT_ID], required: true}
          - {name: client_secret, aliases: [SAP_CLIENT_SECRET], required: true, secret: true}
          # Client ids contain "!", which is percent-encoded in a Basic header. SAP's own library uses the body.
          - {name: client_auth, default: client_secret_post}
config:
  - {name: SAP_SUBDOMAIN, aliases: [subdomain], description: The subdomain in the URL of the service key, required: true, format: label}
  - {name: SAP_REGION, aliases: [region], description: "The region in the URL of the service key, such as eu10", required: true, format: label}
  # Other customers run their own applications in SAP's domain.
  - {name: API_HOST, aliases: [api_host], description: The host of the API that takes the token, required: true, format: host}
endpoints:
  - {host: "{API_HOST}", port: 443, protocol: rest}
discovery:
  credentials: [access_token]
annotations:
  documentation: https://learning.sap.com/courses/integrating-sap-entitlement-management/ems-oauth-credential
  access_token_lifetime: 12 h
  tested: simulation
  verified: vendor
  sources: |-
    npm:@sap/xssec@4.16.0
