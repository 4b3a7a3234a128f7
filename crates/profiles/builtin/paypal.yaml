id: paypal
display_name: PayPal
description: Payments of a PayPal business account
category: data
credentials:
  - name: access_token
    env_vars: [PAYPAL_ACCESS_TOKEN]
    required: true
    auth_style: bearer
    refresh:
      - strategy: oauth2-client-credentials
        token_url: https://api-m.paypal.com/v1/oauth2/token
        replay: reusable
        material:
          - {name: client_id, aliases: [PAYPAL_CLIENT_ID], required: true}
          - {name: client_secret, aliases: [PAYPAL_CLIENT_SECRET], required: true, secret: true}
          - {name: client_auth, default: client_secret_basic}
endpoints:
  - {host: api-m.paypal.com, port: 443, protocol: rest}
discovery:
  credentials: [access_token]
annotations:
  documentation: https://developer.paypal.com/api/rest/authentication/
  unclear: "The lifetime is in the response only, about 9 hours."
  tested: simulation
