id: ibm-watsonx
aliases: [watsonx, ibm]
display_name: IBM watsonx.ai
description: Models on watsonx.ai, with a trusted profile or an API key
category: inference
credentials:
  - name: access_token
    description: An access token of IBM Cloud IAM
    env_vars: [WATSONX_TOKEN]
    required: true
    auth_style: bearer
    refresh:
      strategy: ibm-iam-apikey
      token_url: https://iam.cloud.ibm.com/identity/token
      replay: reusable
      variants:
        - when: {WATSONX_URL: ["*.aws.wxai.ibm.com*"]}
          token_url: https://account-iam.platform.saas.ibm.com/api/2.0/apikeys/token
        # GovCloud has its own IAM (href_definitions.py in IBM's SDK).
        - when: {WATSONX_URL: ["*.prep.ibmforusgov.com*"]}
          token_url: https://account-iam.awsg.usge1.private.platform.prep.ibmforusgov.com/api/2.0/apikeys/token
        - when: {WATSONX_URL: ["*.ibmforusgov.com*"]}
          token_url: https://account-iam.awsg.usge1.private.platform.ibmforusgov.com/api/2.0/apikeys/token
      material:
        - name: api_key
          aliases:
            - IBMCLOUD_API_KEY
            - IBM_CLOUD_API_KEY
            - IC_API_KEY
            - WATSONX_API_KEY
            - WATSONX_APIKEY
          description: The API key of a service ID (recommended) or of a user
          required: true
          secret: true
config:
  - name: WATSONX_REGION
    aliases: [region]
    description: The region
    format: label
    default: us-south
  - name: WATSONX_PROJECT_ID
    aliases: [project_id]
    description: The project; routes need it, or a deployment space
    format: uuid
    env_vars: [WATSONX_PROJECT_ID]
  - name: WATSONX_SPACE_ID
    aliases: [space_id]
    description: The deployment space, instead of a project
    format: uuid
    env_vars: [WATSONX_SPACE_ID]
  - name: WATSONX_URL
    aliases: [base_url]
    description: Another host, such as https://private.us-south.ml.cloud.ibm.com; or the base URL of a model gateway
    format: url
endpoints:
  - {host: "*.ml.cloud.ibm.com", port: 443, protocol: rest}
  - {host: "private.*.ml.cloud.ibm.com", port: 443, protocol: rest}
  # IBM's SDK reads the project or the space here (PLATFORM_URLS_MAP in its client.py).
  - {host: api.dataplatform.cloud.ibm.com, port: 443, protocol: rest}
  - {host: "api.*.dataplatform.cloud.ibm.com", port: 443, protocol: rest}
  - {host: "api.*.dai.cloud.ibm.com", port: 443, protocol: rest}
  - {host: private.api.dataplatform.cloud.ibm.com, port: 443, protocol: rest}
  - {host: "private.api.*.dataplatform.cloud.ibm.com", port: 443, protocol: rest}
  - {host: "private.api.*.dai.cloud.ibm.com", port: 443, protocol: rest}
  # watsonx on AWS.
  - {host: "*.aws.wxai.ibm.com", port: 443, protocol: rest}
  - {host: "private.*.aws.wxai.ibm.com", port: 443, protocol: rest}
  - {host: "api.*.aws.data.ibm.com", port: 443, protocol: rest}
discovery:
  credentials: [access_token]
inference:
  # With a project or a space, the agent calls /ml/v1/text/chat, and the model gateway only for models that are not there.
  - base_url: https://{WATSONX_REGION}.ml.cloud.ibm.com/ml/gateway/v1
    base_url_from: [WATSONX_URL]
    protocols: [openai_chat_completions]
    headers:
      x-ibm-project-id: "{WATSONX_PROJECT_ID}"
      x-ibm-space-id: "{WATSONX_SPACE_ID}"
annotations:
  documentation: https://cloud.ibm.com/docs/account?topic=account-iamtoken_from_apikey
  access_token_lifetime: 1 h
  secret_variables: WATSONX_AI_APIKEY WATSONX_AI_BEARER_TOKEN
  tested: simulation
  verified: vendor
  sources: |-
    pypi:ibm-cloud-sdk-core@3.28.2
