id: datadog
display_name: Datadog
description: Metrics and logs on Datadog
category: data
credentials:
  - name: api_key
    env_vars: [DD_API_KEY]
    required: true
    auth_style: header
    header_name: dd-api-key
  - name: app_key
    env_vars: [DD_APP_KEY]
    required: true
    auth_style: header
    header_name: dd-application-key
endpoints:
  - {host: api.datadoghq.com, port: 443, protocol: rest}
  - {host: api.datadoghq.eu, port: 443, protocol: rest}
  - {host: api.us3.datadoghq.com, port: 443, protocol: rest}
  - {host: api.us5.datadoghq.com, port: 443, protocol: rest}
  - {host: api.ap1.datadoghq.com, port: 443, protocol: rest}
  - {host: api.ap2.datadoghq.com, port: 443, protocol: rest}
  - {host: api.uk1.datadoghq.com, port: 443, protocol: rest}
  - {host: api.ddog-gov.com, port: 443, protocol: rest}
  - {host: api.us2.ddog-gov.com, port: 443, protocol: rest}
# A key that lacks a scope gets 403 too.
refusals:
  - {status: 403}
discovery:
  credentials: [api_key, app_key]
annotations:
  documentation: https://docs.datadoghq.com/api/latest/authentication/
  verified: vendor
  sources: |-
    pypi:datadog-api-client@2.62.0
    https://github.com/NangoHQ/nango/blob/2f4c0af/packages/providers/providers.yaml
