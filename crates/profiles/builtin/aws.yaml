# STS is asked at the region's own endpoint; a profile of your own may name another token_url.
id: aws
aliases: [amazon, aws-sts]
display_name: AWS
description: Amazon Web Services, with keys or the session of a role
category: data
credentials:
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
            default: us-east-1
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
            default: us-east-1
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
    env_vars: [AWS_REGION, AWS_DEFAULT_REGION]
# The domains of all partitions in botocore's partitions.json.
endpoints:
  - {host: "**.amazonaws.com", port: 443, protocol: rest}
  - {host: "**.amazonaws.com.cn", port: 443, protocol: rest}
  - {host: "**.amazonaws.eu", port: 443, protocol: rest}
  - {host: "**.api.aws", port: 443, protocol: rest}
  - {host: "**.api.amazonwebservices.com.cn", port: 443, protocol: rest}
  - {host: "**.api.amazonwebservices.eu", port: 443, protocol: rest}
  - {host: "**.c2s.ic.gov", port: 443, protocol: rest}
  - {host: "**.api.aws.ic.gov", port: 443, protocol: rest}
  - {host: "**.sc2s.sgov.gov", port: 443, protocol: rest}
  - {host: "**.api.aws.scloud", port: 443, protocol: rest}
  - {host: "**.cloud.adc-e.uk", port: 443, protocol: rest}
  - {host: "**.api.cloud-aws.adc-e.uk", port: 443, protocol: rest}
  - {host: "**.csp.hci.ic.gov", port: 443, protocol: rest}
  - {host: "**.api.aws.hci.ic.gov", port: 443, protocol: rest}
# S3 and the query APIs name the error in XML, the JSON APIs in `__type`.
refusals:
  - {status: 400, field: Code, values: [ExpiredToken, InvalidToken, TokenRefreshRequired]}
  - {status: 403, field: Code, values: [ExpiredToken, InvalidAccessKeyId, InvalidClientTokenId]}
  - {status: 400, field: __type, values: ["*ExpiredTokenException", "*UnrecognizedClientException"]}
  - {status: 403, field: __type, values: ["*ExpiredTokenException", "*UnrecognizedClientException"]}
discovery:
  credentials: [access_key_id, secret_access_key, session_token]
  files:
    - env_var: AWS_SHARED_CREDENTIALS_FILE
      path: ~/.aws/credentials
      kind: aws-credentials
annotations:
  documentation: https://docs.aws.amazon.com/STS/latest/APIReference/API_AssumeRole.html
  access_token_lifetime: 1 h
  tested: simulation
  verified: vendor
  sources: |-
    pypi:botocore@1.45.8
