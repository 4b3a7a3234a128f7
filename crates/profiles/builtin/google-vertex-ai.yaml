# Vertex AI of Google Cloud: Claude by rawPredict, everything else by its OpenAI-compatible API, beside which
# the agent finds Google's own API.
# The host follows from the region: global, the multi-regions us and eu, or a single region.
id: google-vertex-ai
aliases: [vertex, vertex-ai, gcp-vertex, google-vertex, vertexai]
display_name: Google Vertex AI
description: Gemini, Claude and other models of Google Cloud's Vertex AI
category: inference
credentials:
  - name: access_token
    description: An OAuth access token of Google Cloud
    env_vars: [VERTEX_AI_TOKEN, GOOGLE_VERTEX_AI_TOKEN]
    required: true
    auth_style: bearer
    refresh:
      - strategy: google-service-account-jwt
        narrow: {keys: [scope]}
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
              - VERTEX_SERVICE_ACCOUNT_JSON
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
        narrow: {keys: [scope]}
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
        narrow: {keys: [scope]}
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
  - name: VERTEX_AI_PROJECT_ID
    aliases:
      - project
      - project_id
      - VERTEX_PROJECT_ID
      - VERTEX_PROJECT
      - ANTHROPIC_VERTEX_PROJECT_ID
      - GOOGLE_CLOUD_PROJECT
      - GCP_PROJECT_ID
      - GCLOUD_PROJECT
      - GOOGLE_VERTEX_PROJECT
      - VERTEXAI_PROJECT
    description: The Google Cloud project; defaults to the project in the key file
    format: segment
    env_vars: [VERTEX_AI_PROJECT_ID, ANTHROPIC_VERTEX_PROJECT_ID]
  - name: VERTEX_AI_REGION
    aliases:
      - region
      - location
      - VERTEX_REGION
      - VERTEX_LOCATION
      - CLOUD_ML_REGION
      - GOOGLE_CLOUD_LOCATION
      - GOOGLE_CLOUD_REGION
      - GOOGLE_VERTEX_LOCATION
      - VERTEXAI_LOCATION
    description: The region, or global, us, eu; defaults to the region in the base URL, and to global for Claude
    format: label
    default: us-central1
    env_vars: [VERTEX_AI_REGION, CLOUD_ML_REGION]
  - name: VERTEX_AI_QUOTA_PROJECT_ID
    aliases: [quota_project, quota_project_id, GOOGLE_CLOUD_QUOTA_PROJECT]
    description: The project whose quota the calls of a user count against; defaults to the project in gcloud's credentials file
    format: segment
    env_vars: [GOOGLE_CLOUD_QUOTA_PROJECT]
  - name: VERTEX_AI_PUBLISHER
    aliases: [publisher]
    description: Set to anthropic to use Anthropic's protocol regardless of the model's name
    one_of: ["", anthropic, google, openapi]
    default: ""
  - name: VERTEX_BASE_URL
    aliases: [base_url, VERTEX_AI_BASE_URL, GOOGLE_VERTEX_AI_BASE_URL]
    description: A base URL of Vertex AI, which gives region and project; a private endpoint; or another OpenAI-compatible API
    format: url
endpoints:
  - {host: aiplatform.googleapis.com, port: 443, protocol: rest}
  - {host: "*-aiplatform.googleapis.com", port: 443, protocol: rest}
  - {host: aiplatform.us.rep.googleapis.com, port: 443, protocol: rest}
  - {host: aiplatform.eu.rep.googleapis.com, port: 443, protocol: rest}
  # Private Service Connect.
  - {host: "aiplatform-*.p.googleapis.com", port: 443, protocol: rest}
  - {host: "{VERTEX_AI_REGION}-aiplatform-*.p.googleapis.com", port: 443, protocol: rest}
discovery:
  credentials: [access_token]
  files:
    - env_var: GOOGLE_APPLICATION_CREDENTIALS
      path: ~/.config/gcloud/application_default_credentials.json
      kind: gcloud-adc
inference:
  # Without a region, the second of two entries with the same conditions is the fallback of the first.
  # Current Claude models are not served in us-central1, and Gemini 3 is mostly served in global only.
  - when:
      VERTEX_AI_PUBLISHER: [anthropic]
      VERTEX_AI_REGION: [""]
    base_url: https://aiplatform.googleapis.com/v1/projects/{VERTEX_AI_PROJECT_ID}/locations/global/publishers/anthropic/models
    base_url_from: [VERTEX_BASE_URL]
    protocols: [anthropic_messages]
    model_in_path: true
    request_path: ":rawPredict"
    headers: {x-goog-user-project: "{VERTEX_AI_QUOTA_PROJECT_ID}"}
  - when:
      VERTEX_AI_PUBLISHER: [anthropic]
      VERTEX_AI_REGION: [""]
    base_url: https://{VERTEX_AI_REGION}-aiplatform.googleapis.com/v1/projects/{VERTEX_AI_PROJECT_ID}/locations/{VERTEX_AI_REGION}/publishers/anthropic/models
    base_url_from: [VERTEX_BASE_URL]
    protocols: [anthropic_messages]
    model_in_path: true
    request_path: ":rawPredict"
    headers: {x-goog-user-project: "{VERTEX_AI_QUOTA_PROJECT_ID}"}
  - models: ["claude-*", "anthropic/*", "publishers/anthropic/*"]
    when:
      VERTEX_AI_PUBLISHER: [""]
      VERTEX_AI_REGION: [""]
    base_url: https://aiplatform.googleapis.com/v1/projects/{VERTEX_AI_PROJECT_ID}/locations/global/publishers/anthropic/models
    base_url_from: [VERTEX_BASE_URL]
    protocols: [anthropic_messages]
    model_in_path: true
    request_path: ":rawPredict"
    headers: {x-goog-user-project: "{VERTEX_AI_QUOTA_PROJECT_ID}"}
  - models: ["claude-*", "anthropic/*", "publishers/anthropic/*"]
    when:
      VERTEX_AI_PUBLISHER: [""]
      VERTEX_AI_REGION: [""]
    base_url: https://{VERTEX_AI_REGION}-aiplatform.googleapis.com/v1/projects/{VERTEX_AI_PROJECT_ID}/locations/{VERTEX_AI_REGION}/publishers/anthropic/models
    base_url_from: [VERTEX_BASE_URL]
    protocols: [anthropic_messages]
    model_in_path: true
    request_path: ":rawPredict"
    headers: {x-goog-user-project: "{VERTEX_AI_QUOTA_PROJECT_ID}"}
  - when:
      VERTEX_AI_REGION: [""]
    base_url: https://{VERTEX_AI_REGION}-aiplatform.googleapis.com/v1/projects/{VERTEX_AI_PROJECT_ID}/locations/{VERTEX_AI_REGION}/endpoints/openapi
    base_url_from: [VERTEX_BASE_URL]
    protocols: [openai_chat_completions]
    request_path: /chat/completions
    headers: {x-goog-user-project: "{VERTEX_AI_QUOTA_PROJECT_ID}"}
  - when:
      VERTEX_AI_REGION: [""]
    base_url: https://aiplatform.googleapis.com/v1/projects/{VERTEX_AI_PROJECT_ID}/locations/global/endpoints/openapi
    base_url_from: [VERTEX_BASE_URL]
    protocols: [openai_chat_completions]
    request_path: /chat/completions
    headers: {x-goog-user-project: "{VERTEX_AI_QUOTA_PROJECT_ID}"}
  # With a region.
  - when:
      VERTEX_AI_PUBLISHER: [anthropic]
      VERTEX_AI_REGION: [global]
    base_url: https://aiplatform.googleapis.com/v1/projects/{VERTEX_AI_PROJECT_ID}/locations/global/publishers/anthropic/models
    base_url_from: [VERTEX_BASE_URL]
    protocols: [anthropic_messages]
    model_in_path: true
    request_path: ":rawPredict"
    headers: {x-goog-user-project: "{VERTEX_AI_QUOTA_PROJECT_ID}"}
  - when:
      VERTEX_AI_PUBLISHER: [anthropic]
      VERTEX_AI_REGION: [us, eu]
    base_url: https://aiplatform.{VERTEX_AI_REGION}.rep.googleapis.com/v1/projects/{VERTEX_AI_PROJECT_ID}/locations/{VERTEX_AI_REGION}/publishers/anthropic/models
    base_url_from: [VERTEX_BASE_URL]
    protocols: [anthropic_messages]
    model_in_path: true
    request_path: ":rawPredict"
    headers: {x-goog-user-project: "{VERTEX_AI_QUOTA_PROJECT_ID}"}
  - when:
      VERTEX_AI_PUBLISHER: [anthropic]
    base_url: https://{VERTEX_AI_REGION}-aiplatform.googleapis.com/v1/projects/{VERTEX_AI_PROJECT_ID}/locations/{VERTEX_AI_REGION}/publishers/anthropic/models
    base_url_from: [VERTEX_BASE_URL]
    protocols: [anthropic_messages]
    model_in_path: true
    request_path: ":rawPredict"
    headers: {x-goog-user-project: "{VERTEX_AI_QUOTA_PROJECT_ID}"}
  - models: ["claude-*", "anthropic/*", "publishers/anthropic/*"]
    when:
      VERTEX_AI_PUBLISHER: [""]
      VERTEX_AI_REGION: [global]
    base_url: https://aiplatform.googleapis.com/v1/projects/{VERTEX_AI_PROJECT_ID}/locations/global/publishers/anthropic/models
    base_url_from: [VERTEX_BASE_URL]
    protocols: [anthropic_messages]
    model_in_path: true
    request_path: ":rawPredict"
    headers: {x-goog-user-project: "{VERTEX_AI_QUOTA_PROJECT_ID}"}
  - models: ["claude-*", "anthropic/*", "publishers/anthropic/*"]
    when:
      VERTEX_AI_PUBLISHER: [""]
      VERTEX_AI_REGION: [us, eu]
    base_url: https://aiplatform.{VERTEX_AI_REGION}.rep.googleapis.com/v1/projects/{VERTEX_AI_PROJECT_ID}/locations/{VERTEX_AI_REGION}/publishers/anthropic/models
    base_url_from: [VERTEX_BASE_URL]
    protocols: [anthropic_messages]
    model_in_path: true
    request_path: ":rawPredict"
    headers: {x-goog-user-project: "{VERTEX_AI_QUOTA_PROJECT_ID}"}
  - models: ["claude-*", "anthropic/*", "publishers/anthropic/*"]
    when:
      VERTEX_AI_PUBLISHER: [""]
    base_url: https://{VERTEX_AI_REGION}-aiplatform.googleapis.com/v1/projects/{VERTEX_AI_PROJECT_ID}/locations/{VERTEX_AI_REGION}/publishers/anthropic/models
    base_url_from: [VERTEX_BASE_URL]
    protocols: [anthropic_messages]
    model_in_path: true
    request_path: ":rawPredict"
    headers: {x-goog-user-project: "{VERTEX_AI_QUOTA_PROJECT_ID}"}
  - when:
      VERTEX_AI_REGION: [global]
    base_url: https://aiplatform.googleapis.com/v1/projects/{VERTEX_AI_PROJECT_ID}/locations/global/endpoints/openapi
    base_url_from: [VERTEX_BASE_URL]
    protocols: [openai_chat_completions]
    request_path: /chat/completions
    headers: {x-goog-user-project: "{VERTEX_AI_QUOTA_PROJECT_ID}"}
  - when:
      VERTEX_AI_REGION: [us, eu]
    base_url: https://aiplatform.{VERTEX_AI_REGION}.rep.googleapis.com/v1/projects/{VERTEX_AI_PROJECT_ID}/locations/{VERTEX_AI_REGION}/endpoints/openapi
    base_url_from: [VERTEX_BASE_URL]
    protocols: [openai_chat_completions]
    request_path: /chat/completions
    headers: {x-goog-user-project: "{VERTEX_AI_QUOTA_PROJECT_ID}"}
  - base_url: https://{VERTEX_AI_REGION}-aiplatform.googleapis.com/v1/projects/{VERTEX_AI_PROJECT_ID}/locations/{VERTEX_AI_REGION}/endpoints/openapi
    base_url_from: [VERTEX_BASE_URL]
    protocols: [openai_chat_completions]
    request_path: /chat/completions
    headers: {x-goog-user-project: "{VERTEX_AI_QUOTA_PROJECT_ID}"}
annotations:
  documentation: https://developers.google.com/identity/protocols/oauth2
  access_token_lifetime: 1 h
  refresh_token: stays the same
  tested: simulation
  verified: vendor
  sources: |-
    pypi:google-auth@2.63.7
