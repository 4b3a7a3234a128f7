id: dynamics-365
aliases: [dynamics, dataverse]
display_name: Dynamics 365
description: Tables of a Dynamics 365 or Dataverse environment
category: data
credentials:
  - name: access_token
    env_vars: [DYNAMICS_ACCESS_TOKEN]
    required: true
    auth_style: bearer
    refresh:
      - strategy: oauth2-client-credentials
        token_url: https://{authority_host}/{tenant_id}/oauth2/v2.0/token
        replay: reusable
        material:
          - {name: client_id, aliases: [AZURE_CLIENT_ID], required: true}
          - {name: client_secret, aliases: [AZURE_CLIENT_SECRET], secret: true}
          - {name: tenant_id, aliases: [AZURE_TENANT_ID, ARM_TENANT_ID], description: "The Microsoft Entra tenant, a UUID or a domain name", required: true, format: segment}
          - {name: authority_host, description: The cloud that the tenant is in, one_of: [login.microsoftonline.com, login.microsoftonline.us, login.partner.microsoftonline.cn, login.chinacloudapi.cn], default: login.microsoftonline.com}
          - {name: client_private_key, aliases: [AZURE_CLIENT_CERTIFICATE], description: "The key of a client certificate, instead of a secret", secret: true}
          - {name: client_certificate, aliases: [AZURE_CLIENT_CERTIFICATE], description: "The client certificate, in PEM"}
          - {name: client_assertion_file, aliases: [AZURE_FEDERATED_TOKEN_FILE], description: A file on the replicas with a federated credential}
          - {name: param.scope, aliases: [DYNAMICS_SCOPE], description: "The URL of the environment with /.default, such as https://contoso.crm.dynamics.com/.default", required: true}
endpoints:
  - {host: "*.dynamics.com", port: 443, protocol: rest}
  - {host: "*.*.dynamics.com", port: 443, protocol: rest}
  - {host: "**.crm.microsoftdynamics.us", port: 443, protocol: rest}
  - {host: "**.crm.appsplatform.us", port: 443, protocol: rest}
  - {host: "**.crm.dynamics.cn", port: 443, protocol: rest}
  - {host: "*.api.*.dynamics.com", port: 443, protocol: rest}
servers:
  # The discovery service is not an environment.
  - when: {param.scope: ["disco.**", "globaldisco.**"]}
  - when: {param.scope: ["{name}.crm{region}.{domain}.{cloud}", "{name}.api.crm{region}.{domain}.{cloud}"]}
    replaces: [dynamics.com, dynamics.cn, microsoftdynamics.us, appsplatform.us]
    hosts: ["{name}.crm{region}.{domain}.{cloud}", "{name}.api.crm{region}.{domain}.{cloud}"]
  - when: {token_url: [login.microsoftonline.us]}
    replaces: [dynamics.com, dynamics.cn]
  - when: {token_url: [login.partner.microsoftonline.cn, login.chinacloudapi.cn]}
    replaces: [dynamics.com, microsoftdynamics.us, appsplatform.us]
discovery:
  credentials: [access_token]
annotations:
  documentation: https://learn.microsoft.com/en-us/power-apps/developer/data-platform/authenticate-oauth
  access_token_lifetime: 1 h
  tested: simulation
  verified: second-hand
  sources: |-
    pypi:msal@1.40.0
    https://github.com/NangoHQ/nango/blob/2f4c0af/packages/providers/providers.yaml
