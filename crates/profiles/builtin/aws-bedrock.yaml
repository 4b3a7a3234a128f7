# Routes use the API key of Bedrock, or a short-term one that the agent makes from the keys or the session of a role.
id: aws-bedrock
aliases: [bedrock, amazon-bedrock]
display_name: Amazon Bedrock
description: Models on Amazon Bedrock, with an API key, keys, or the session of a role
category: inference
credentials:
  - name: api_key
    description: An API key of Bedrock
    env_vars: [AWS_BEARER_TOKEN_BEDROCK]
    auth_style: bearer
  - name: access_key_id
    description: The access key id
    env_vars: [AWS_ACCESS_KEY_ID]
    refresh:
      - strategy: aws-sts-assume-role
        narrow: {keys: [policy, policy_arns]}
        additional_outputs:
          - {output: secret_access_key, credential: secret_access_key}
          - {output: session_token, credential: session_token}
        material:
          - name: role_arn
            aliases: [AWS_ROLE_ARN]
            description: The role to assume
            required: true
          - name: region
            aliases: [AWS_REGION, AWS_DEFAULT_REGION]
            description: The region of the STS endpoint
            required: true
            format: label
          - name: role_session_name
            aliases: [AWS_ROLE_SESSION_NAME]
            description: The session name that appears in CloudTrail
          - name: duration_seconds
            description: Lifetime of a session, 900 to 43200 seconds and at most the role's maximum
            format: integer
          - name: policy
            description: A session policy that restricts the role's permissions
          - name: access_key_id
            aliases: [AWS_ACCESS_KEY_ID]
            description: The access key that assumes the role
            required: true
          - name: secret_access_key
            aliases: [AWS_SECRET_ACCESS_KEY]
            description: The secret of the access key
            required: true
            secret: true
          - name: session_token
            aliases: [AWS_SESSION_TOKEN]
            description: The session token, if the access key is temporary
            secret: true
          - name: external_id
            aliases: [AWS_EXTERNAL_ID]
            description: The external id that the role's trust policy requires
      - strategy: aws-sts-web-identity
        narrow: {keys: [policy, policy_arns]}
        additional_outputs:
          - {output: secret_access_key, credential: secret_access_key}
          - {output: session_token, credential: session_token}
        material:
          - name: role_arn
            aliases: [AWS_ROLE_ARN]
            description: The role to assume
            required: true
          - name: region
            aliases: [AWS_REGION, AWS_DEFAULT_REGION]
            description: The region of the STS endpoint
            required: true
            format: label
          - name: role_session_name
            aliases: [AWS_ROLE_SESSION_NAME]
            description: The session name that appears in CloudTrail
          - name: duration_seconds
            description: Lifetime of a session, 900 to 43200 seconds and at most the role's maximum
            format: integer
          - name: policy
            description: A session policy that restricts the role's permissions
          - name: web_identity_token_file
            aliases: [AWS_WEB_IDENTITY_TOKEN_FILE]
            description: A file on the replicas with the identity provider's token
          - name: web_identity_token
            aliases: [AWS_WEB_IDENTITY_TOKEN]
            description: The identity provider's token itself
            secret: true
  - name: secret_access_key
    description: The secret access key
    env_vars: [AWS_SECRET_ACCESS_KEY]
  - name: session_token
    description: The session token
    env_vars: [AWS_SESSION_TOKEN]
config:
  - name: AWS_REGION
    aliases: [region, AWS_DEFAULT_REGION]
    description: The region
    format: label
    default: us-east-1
    env_vars: [AWS_REGION, AWS_DEFAULT_REGION]
  - name: AWS_BEDROCK_BASE_URL
    aliases: [base_url]
    description: A base URL to use instead of the default
    format: url
endpoints:
  - host: bedrock-runtime.{AWS_REGION}.amazonaws.com
    port: 443
    protocol: rest
    credential_signing: sigv4
    signing_service: bedrock
    signing_region: "{AWS_REGION}"
  - {host: "bedrock-runtime.{AWS_REGION}.api.aws", port: 443, protocol: rest, credential_signing: sigv4, signing_service: bedrock, signing_region: "{AWS_REGION}"}
  - {host: "bedrock-runtime-fips.{AWS_REGION}.amazonaws.com", port: 443, protocol: rest, credential_signing: sigv4, signing_service: bedrock, signing_region: "{AWS_REGION}"}
  - {host: "bedrock-runtime-fips.{AWS_REGION}.api.aws", port: 443, protocol: rest, credential_signing: sigv4, signing_service: bedrock, signing_region: "{AWS_REGION}"}
  - {host: "bedrock.{AWS_REGION}.amazonaws.com", port: 443, protocol: rest, credential_signing: sigv4, signing_service: bedrock, signing_region: "{AWS_REGION}"}
  - {host: "bedrock.{AWS_REGION}.api.aws", port: 443, protocol: rest, credential_signing: sigv4, signing_service: bedrock, signing_region: "{AWS_REGION}"}
  - {host: "bedrock-fips.{AWS_REGION}.amazonaws.com", port: 443, protocol: rest, credential_signing: sigv4, signing_service: bedrock, signing_region: "{AWS_REGION}"}
  - {host: "bedrock-fips.{AWS_REGION}.api.aws", port: 443, protocol: rest, credential_signing: sigv4, signing_service: bedrock, signing_region: "{AWS_REGION}"}
  - {host: "bedrock-runtime.{AWS_REGION}.amazonaws.eu", port: 443, protocol: rest, credential_signing: sigv4, signing_service: bedrock, signing_region: "{AWS_REGION}"}
  - {host: "bedrock.{AWS_REGION}.amazonaws.eu", port: 443, protocol: rest, credential_signing: sigv4, signing_service: bedrock, signing_region: "{AWS_REGION}"}
  - {host: "*.bedrock-runtime.{AWS_REGION}.vpce.amazonaws.com", port: 443, protocol: rest, credential_signing: sigv4, signing_service: bedrock, signing_region: "{AWS_REGION}"}
  - {host: "bedrock-mantle.{AWS_REGION}.api.aws", port: 443, protocol: rest, credential_signing: sigv4, signing_service: bedrock-mantle, signing_region: "{AWS_REGION}"}
discovery:
  credentials: [api_key, access_key_id, secret_access_key, session_token]
  files:
    - env_var: AWS_SHARED_CREDENTIALS_FILE
      path: ~/.aws/credentials
      kind: aws-credentials
inference:
  # Only bedrock-runtime knows inference profiles (us.anthropic.…) and ARNs.
  # https://docs.aws.amazon.com/bedrock/latest/userguide/inference-messages-api.html
  - models: ["*.anthropic.*", "*/anthropic.*"]
    when: {AWS_BEDROCK_BASE_URL: ["", "*bedrock-runtime*", "*/anthropic*"]}
    base_url: https://bedrock-runtime.{AWS_REGION}.amazonaws.com/anthropic/v1
    base_url_from: [AWS_BEDROCK_BASE_URL]
    protocols: [anthropic_messages]
    auth_style: header
    header_name: x-api-key
    passthrough_headers: [anthropic-version, anthropic-beta]
  - models: ["anthropic.*"]
    when: {AWS_BEDROCK_BASE_URL: ["", "*bedrock-mantle.*", "*/anthropic*"]}
    base_url: https://bedrock-mantle.{AWS_REGION}.api.aws/anthropic/v1
    base_url_from: [AWS_BEDROCK_BASE_URL]
    protocols: [anthropic_messages]
    passthrough_headers: [anthropic-version, anthropic-beta]
  - base_url: https://bedrock-runtime.{AWS_REGION}.amazonaws.com/openai/v1
    base_url_from: [AWS_BEDROCK_BASE_URL]
    protocols: [openai_chat_completions, openai_responses]
  # For the models and calls that are not found there.
  - base_url: https://bedrock-mantle.{AWS_REGION}.api.aws/openai/v1
    base_url_from: [AWS_BEDROCK_BASE_URL]
    protocols: [openai_chat_completions, openai_responses]
annotations:
  documentation: https://docs.aws.amazon.com/STS/latest/APIReference/API_AssumeRole.html
  access_token_lifetime: 1 h
  tested: simulation
  verified: vendor
  sources: |-
    pypi:botocore@1.45.8
    pypi:aws-bedrock-token-generator@1.1.0
    pypi:anthropic@2.25.0
    pypi:openai@3.76.1
