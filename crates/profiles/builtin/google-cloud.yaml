id: google-cloud
aliases: [gcp, gcloud]
display_name: Google Cloud
description: The APIs of Google Cloud
category: data
credentials:
  - name: access_token
    description: An OAuth access token of Google Cloud
    env_vars: [GOOGLE_OAUTH_ACCESS_TOKEN, CLOUDSDK_AUTH_ACCESS_TOKEN]
    required: true
    auth_style: bearer
    refresh:
      - strategy: google-service-account-jwt
        narrow: {keys: [scope, access_boundary]}
        token_url: https://oauth2.googleapis.com/token
        scopes:
          - https://www.googleapis.com/auth/cloud-platform
        replay: reusable
        material:
          - name: service_account_json
            aliases:
              - GOOGLE_SERVICE_ACCOUNT_JSON
              - GOOGLE_SERVICE_ACCOUNT_KEY
              - GOOGLE_APPLICATION_CREDENTIALS
              - GOOGLE_APPLICATION_CREDENTIALS_JSON
              - GOOGLE_CREDENTIALS
              - GCP_SERVICE_ACCOUNT_JSON
              - GCP_SERVICE_ACCOUNT_KEY
              - GCP_SA_KEY
            description: The whole key file of the service account; alternatively, give client_email and private_key
            secret: true
          - name: client_email
            aliases: [GOOGLE_CLIENT_EMAIL]
            description: The service account's email address
          - name: private_key
            aliases: [GOOGLE_PRIVATE_KEY]
            description: The service account's private key, in PEM
            secret: true
          - name: private_key_id
            description: The id of the private key
          - name: subject
            description: The user to act for, by domain-wide delegation
      - strategy: google-authorized-user
        narrow: {keys: [scope, access_boundary]}
        token_url: https://oauth2.googleapis.com/token
        replay: reusable
        revoke_url: https://oauth2.googleapis.com/revoke
        login_idle_days: 180
        material:
          - name: authorized_user_json
            aliases:
              - GOOGLE_APPLICATION_CREDENTIALS
              - GOOGLE_APPLICATION_CREDENTIALS_JSON
              - GOOGLE_CREDENTIALS
            description: The file of gcloud's application default credentials; alternatively, give its fields separately
            secret: true
          - name: client_id
            aliases: [GOOGLE_CLIENT_ID]
            description: The client's id
          - name: client_secret
            aliases: [GOOGLE_CLIENT_SECRET]
            description: The client's secret
            secret: true
          - name: refresh_token
            aliases: [GOOGLE_REFRESH_TOKEN]
            description: The refresh token
            secret: true
      - strategy: google-external-account
        narrow: {keys: [scope, access_boundary]}
        token_url: https://sts.googleapis.com/v1/token
        scopes:
          - https://www.googleapis.com/auth/cloud-platform
        replay: reusable
        material:
          - name: external_account_json
            aliases:
              - GOOGLE_APPLICATION_CREDENTIALS
              - GOOGLE_APPLICATION_CREDENTIALS_JSON
              - GOOGLE_CREDENTIALS
            description: The configuration file for workload identity federation; alternatively, give its fields separately
            secret: true
          - name: audience
            description: The workload identity provider's full resource name
          - name: subject_token_file
            description: A file on the replicas with the token that is exchanged
          - name: service_account_email
            description: The service account to impersonate
      - strategy: oauth2-refresh-token
        narrow: {keys: [scope], grant: stays}
        token_url: https://oauth2.googleapis.com/token
        replay: reusable
        revoke_url: https://oauth2.googleapis.com/revoke
        authorization_endpoint: https://accounts.google.com/o/oauth2/v2/auth?access_type=offline&prompt=consent
        authorization_scopes: ["https://www.googleapis.com/auth/cloud-platform"]
        login_idle_days: 180
        material:
          - name: client_id
            aliases: [GOOGLE_CLIENT_ID]
            description: The client's id
            required: true
          - name: client_secret
            aliases: [GOOGLE_CLIENT_SECRET]
            description: The client's secret
            secret: true
          - name: refresh_token
            aliases: [GOOGLE_REFRESH_TOKEN]
            description: The refresh token
            required: true
            secret: true
config:
  - name: GOOGLE_CLOUD_PROJECT
    aliases: [project, project_id, GCP_PROJECT_ID, GCLOUD_PROJECT, CLOUDSDK_CORE_PROJECT]
    description: The project
    format: segment
    env_vars: [GOOGLE_CLOUD_PROJECT]
  - name: GOOGLE_CLOUD_QUOTA_PROJECT
    aliases: [quota_project, quota_project_id]
    description: The project whose quota the calls of a user count against; defaults to the project in gcloud's credentials file
    format: segment
    env_vars: [GOOGLE_CLOUD_QUOTA_PROJECT]
endpoints:
  - {host: "*.googleapis.com", port: 443, protocol: rest}
  # Regional endpoints, the only ones of Model Armor and of regional secrets.
  - {host: "*.*.rep.googleapis.com", port: 443, protocol: rest}
  # Artifact Registry. Its hosts name a location and a format, and the customer is in the path.
  - {host: "*.pkg.dev", port: 443, protocol: rest}
discovery:
  credentials: [access_token]
  files:
    - env_var: GOOGLE_APPLICATION_CREDENTIALS
      path: ~/.config/gcloud/application_default_credentials.json
      kind: gcloud-adc
annotations:
  documentation: https://developers.google.com/identity/protocols/oauth2
  access_token_lifetime: 1 h
  refresh_token: stays the same
  tested: simulation
  verified: vendor
  sources: |-
    pypi:google-auth@2.63.7
    https://github.com/NangoHQ/nango/blob/2f4c0af/packages/providers/providers.yaml
