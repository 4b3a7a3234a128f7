//! Finds the account that has logged in, in the answer of the token endpoint.
//!
//! No signature is checked: the answer comes straight from the issuer
//! ([OpenID Connect §3.1.3.7](https://openid.net/specs/openid-connect-core-1_0.html#IDTokenValidation)).

use evermint_core::granted::Account;
use evermint_core::secret::Secret;
use serde_json::Value;

use crate::failure::redact::Redactor;
use crate::oauth::jwt::claims;

/// JSON pointers to the account's id, by priority. A bot's id comes before that of a user, because
/// its token is the same whoever installs it.
const IDS: [&str; 11] = [
    "/sub",
    "/bot_user_id",
    "/bot_id",
    "/authed_user/id",
    "/account_id",
    "/user_id",
    "/merchant_id",
    "/user/id",
    "/data/gid",
    "/owner",
    "/username",
];

/// JSON pointers to a name that people recognize, by priority.
const NAMES: [&str; 9] = [
    "/email",
    "/preferred_username",
    "/upn",
    "/user/email",
    "/data/email",
    "/username",
    "/name",
    "/team/name",
    "/workspace_name",
];

/// The account in the ID token, in the answer's own fields, or in an access token that is a JWT.
pub(crate) fn from_response(body: &[u8], redactor: &Redactor) -> Option<Account> {
    let answer: Value = serde_json::from_slice(body).ok()?;

    // The account is stored and shown, so it must contain no secret of the request or the response.
    let tokens =
        ["access_token", "refresh_token"].map(|name| answer[name].as_str().map(Secret::from));
    let new_tokens = Redactor::new(tokens.iter().flatten());

    let text = |document: &Value, places: &[&str]| {
        places
            .iter()
            .find_map(|place| match document.pointer(place)? {
                Value::String(text) if !text.is_empty() => Some(text.clone()),
                Value::Number(number) => Some(number.to_string()),
                _ => None,
            })
    };

    let account_in = |document: &Value, ids: &[&str]| {
        let id = text(document, ids)?;
        let name = text(document, &NAMES).unwrap_or_default();
        let name = new_tokens.clean_value(&redactor.clean_value(&name));
        let id = new_tokens.clean_value(&redactor.clean_value(&id));
        Account::new(&id, &name).or_else(|| Account::new(&id, ""))
    };
    let in_token = |name: &str| account_in(&claims(answer[name].as_str()?)?, &["/sub"]);

    in_token("id_token")
        .or_else(|| account_in(&answer, &IDS))
        // `id` identifies the user only at Salesforce, which also sends `instance_url`. Elsewhere
        // it identifies the token.
        .or_else(|| {
            answer
                .get("instance_url")
                .and_then(|_| account_in(&answer, &["/id"]))
        })
        .or_else(|| in_token("access_token"))
}

#[cfg(test)]
mod tests {
    use base64::Engine as _;
    use base64::engine::general_purpose::URL_SAFE_NO_PAD;
    use serde_json::json;

    use super::*;

    #[test]
    fn the_account_comes_from_the_id_token_or_the_answer_and_has_no_token() {
        let find = |answer: Value| {
            from_response(
                answer.to_string().as_bytes(),
                &Redactor::new([&Secret::from("the-secret")]),
            )
        };
        let jwt = format!(
            "e30.{}.c2ln",
            URL_SAFE_NO_PAD.encode(r#"{"sub":"7","email":"a@b.example"}"#)
        );
        for (answer, id, name) in [
            (json!({"id_token": jwt, "user_id": 1}), "7", "a@b.example"),
            (json!({"access_token": jwt}), "7", "a@b.example"),
            (
                json!({"authed_user": {"id": "U1"}, "team": {"name": "Acme"}}),
                "U1",
                "Acme",
            ),
            (
                json!({"authed_user": {"id": "U1"}, "bot_user_id": "B1"}),
                "B1",
                "",
            ),
            (json!({"id": "of-the-token", "id_token": "x"}), "", ""),
        ] {
            assert_eq!(find(answer), Account::new(id, name));
        }
        let echoed = find(json!({"access_token": "canary-123456", "user_id": "canary-123456"}));
        assert!(!format!("{echoed:?}").contains("canary"));
    }

    /// Salesforce's access tokens begin with the id of the org, which the user's id also contains.
    #[test]
    fn an_id_stays_whole_if_it_shares_a_public_part_with_a_token() {
        let id = "https://login.salesforce.com/id/00D5g000004ABCDEAA/0055g00000AbCdEAAV";
        let answer = json!({
            "access_token": format!("00D5g000004ABCD!{}", "AQ4x".repeat(24)),
            "instance_url": "https://acme.my.salesforce.com",
            "id": id,
        });

        let found = from_response(answer.to_string().as_bytes(), &Redactor::default()).unwrap();

        assert_eq!(&*found.id, id);
    }
}
