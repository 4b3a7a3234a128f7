//! Parses the response to a token request
//! ([RFC 6749 §5.1](https://www.rfc-editor.org/rfc/rfc6749#section-5.1)).
//!
//! Issuers differ in how they spell and nest the fields. One pass over the body looks for one
//! *wanted* field, usually the access token, and also collects the standard fields around it.

use std::borrow::Cow;
use std::time::Duration;

use evermint_core::mint::Minted;
use evermint_core::secret::Secret;
use serde::Deserializer;
use serde::de::{DeserializeOwned, DeserializeSeed, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::Value;

use crate::http::transport::IssuerResponse;
use crate::oauth::lifetime;

/// Maximum number of granted scopes that are stored.
const SCOPES_MAX: usize = 64;

/// The usual field of the token.
pub(crate) const ACCESS_TOKEN: &str = "access_token";
/// The field of an OpenID Connect identity token.
pub(crate) const ID_TOKEN: &str = "id_token";

/// Where a response has its fields: names, or paths such as `authed_user.access_token`.
#[derive(Clone, Debug)]
pub(crate) struct FieldPaths {
    pub(crate) token: Cow<'static, str>,
    /// The place of a new refresh token, if it is not `refresh_token`.
    pub(crate) refresh_token: Option<String>,
    /// The place of the token's lifetime or expiry, if its name does not contain `expir`.
    pub(crate) expiry: Option<String>,
}

impl From<&'static str> for FieldPaths {
    fn from(token: &'static str) -> Self {
        Self {
            token: token.into(),
            refresh_token: None,
            expiry: None,
        }
    }
}

/// A response with a token.
#[derive(Debug)]
pub(crate) struct Tokens {
    pub(crate) minted: Minted,
    /// A new refresh token. Without one, the old one stays valid
    /// ([RFC 6749 §6](https://www.rfc-editor.org/rfc/rfc6749#section-6)).
    pub(crate) refresh_token: Option<Secret>,
    /// The lifetime of the current refresh token, if the issuer sent it.
    pub(crate) refresh_lifetime: Option<Duration>,
}

impl Tokens {
    /// The token, and the refresh token as new material `name` if it differs from `old`.
    pub(crate) fn into_minted(mut self, name: &str, old: &Secret) -> Minted {
        if let Some(new) = self
            .refresh_token
            .filter(|new| new.expose() != old.expose())
        {
            self.minted.new_material.insert(name.to_owned(), new);
        }
        let lifetime = self.refresh_lifetime.map(|time| (name.to_owned(), time));
        self.minted.material_lifetimes.extend(lifetime);
        self.minted
    }
}

/// Why a response contains no token. Contains nothing of the response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum UnusableResponse {
    /// An error response, or a success status with a field `error`.
    Refusal,
    /// A success status without a usable token.
    Problem(&'static str),
}

/// The fields of a token response. Issuers use several names for a lifetime or an expiry.
#[derive(Default)]
struct ResponseFields {
    /// The value of the wanted field: a text that is not empty, or a number.
    wanted: Option<Value>,
    refresh_token: Option<Secret>,
    expiries: Vec<Value>,
    refresh_expiries: Vec<Value>,
    scope: Option<Value>,
    error: Option<Value>,
}

/// Whether a field is collected in addition to the wanted one. All others are ignored.
///
/// Issuers have many names for an expiry: `expires_in`, `expire_in`, `.expires`,
/// `accessTokenExpiresAt`.
fn is_known(name: &str) -> bool {
    matches!(name, "refresh_token" | "scope" | "error") || name.contains("expir")
}

impl ResponseFields {
    /// Stores the field `name`, if its value has a usable type. `name` is either `wanted` or
    /// satisfies [`is_known`], so any field that is not matched by name here is an expiry.
    fn set(&mut self, wanted: &str, name: &str, value: Value) {
        if name == wanted {
            let is_usable =
                value.is_number() || value.as_str().is_some_and(|text| !text.is_empty());
            self.wanted = is_usable.then_some(value);
            return;
        }
        match name {
            "refresh_token" => self.refresh_token = text(value),
            "scope" => self.scope = Some(value),
            "error" => self.error = Some(value),
            _ if name.contains("refresh") => self.refresh_expiries.push(value),
            _ => self.expiries.push(value),
        }
    }

    /// Adds the fields of the surrounding object that are missing here.
    fn within(mut self, outer: Self) -> Self {
        self.refresh_token = self.refresh_token.or(outer.refresh_token);
        self.expiries.extend(outer.expiries);
        self.refresh_expiries.extend(outer.refresh_expiries);
        self.scope = self.scope.or(outer.scope);
        self.error = self.error.or(outer.error);
        self
    }
}

/// The standard spelling of a name: `refresh_token` for `refreshToken` and `Refresh-Token`.
pub(crate) fn snake_case_name(name: &str) -> String {
    let mut standard = String::with_capacity(name.len() + 2);
    let mut is_in_word = false;
    for c in name.chars() {
        if c.is_ascii_uppercase() && is_in_word {
            standard.push('_');
        }
        is_in_word = c.is_ascii_lowercase() || c.is_ascii_digit();
        standard.push(if c == '-' {
            '_'
        } else {
            c.to_ascii_lowercase()
        });
    }
    standard
}

/// The text of a value, without a copy; `None` if it is empty or not a text.
fn text(value: Value) -> Option<Secret> {
    match value {
        Value::String(text) if !text.is_empty() => Some(Secret::from(text)),
        _ => None,
    }
}

/// Reads [`ResponseFields`] from any JSON. It holds the remaining path to the wanted field. The
/// last name of the path is also searched in nested objects. An empty path finds nothing. The
/// result is `None` for a value that is not an object.
#[derive(Clone, Copy)]
struct Search<'p>(&'p [String]);

impl<'de> DeserializeSeed<'de> for Search<'_> {
    type Value = Option<ResponseFields>;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Self::Value, D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Search<'_> {
    type Value = Option<ResponseFields>;

    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("a token response")
    }

    fn visit_unit<E>(self) -> Result<Self::Value, E> {
        Ok(None)
    }
    fn visit_bool<E>(self, _: bool) -> Result<Self::Value, E> {
        Ok(None)
    }
    fn visit_i64<E>(self, _: i64) -> Result<Self::Value, E> {
        Ok(None)
    }
    fn visit_u64<E>(self, _: u64) -> Result<Self::Value, E> {
        Ok(None)
    }
    fn visit_f64<E>(self, _: f64) -> Result<Self::Value, E> {
        Ok(None)
    }
    fn visit_str<E>(self, _: &str) -> Result<Self::Value, E> {
        Ok(None)
    }
    fn visit_seq<A: SeqAccess<'de>>(self, mut seq: A) -> Result<Self::Value, A::Error> {
        while seq.next_element::<IgnoredAny>()?.is_some() {}
        Ok(None)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        let mut fields = ResponseFields::default();
        // The fields of the first nested object that has the wanted one.
        let mut inner = None;

        // Either the wanted field can be at this level, or the path leads into a nested object.
        let (wanted, below) = match self.0 {
            [wanted] => (Some(wanted.as_str()), None),
            [first, rest @ ..] => (None, Some((first, rest))),
            [] => (None, None),
        };

        while let Some(name) = map.next_key::<String>()? {
            let name = snake_case_name(&name);

            // A field of this level is stored. Any other value is searched with `path`.
            let path = match below {
                Some((first, rest)) if *first == name => rest,
                _ if wanted == Some(&*name) || is_known(&name) => {
                    let value = map.next_value::<Value>()?;
                    fields.set(wanted.unwrap_or(""), &name, value);
                    continue;
                }
                // This field is not on the path.
                Some(_) => &[],
                // Any nested object may have the wanted name.
                None => self.0,
            };
            let found = map.next_value_seed(Search(path))?;
            inner = inner.or(found.filter(|f: &ResponseFields| f.wanted.is_some()));
        }

        // The token at this level has priority over one in a nested object.
        Ok(Some(match inner {
            Some(inner) if fields.wanted.is_none() => inner.within(fields),
            _ => fields,
        }))
    }
}

/// Reads the tokens at the given paths.
///
/// A response may have rotated the refresh token, so everything that does not matter is accepted:
/// forms instead of JSON (Facebook, old GitHub), a nested object, unknown fields, any `token_type`.
pub(crate) fn read(
    answer: &IssuerResponse,
    paths: impl Into<FieldPaths>,
) -> Result<Tokens, UnusableResponse> {
    let (body, paths) = (body(answer)?, paths.into());
    let found = fields(body, &paths.token)?;

    // An `error` of `null`, `false`, `""` or `0` reports no error.
    match &found.error {
        None | Some(Value::Null | Value::Bool(false)) => {}
        Some(Value::String(text)) if text.is_empty() => {}
        Some(Value::Number(number)) if number.as_u64() == Some(0) => {}
        Some(_) => return Err(UnusableResponse::Refusal),
    }

    let value_at = |place: Option<String>| fields(body, &place?).ok()?.wanted;
    let is_id_token = paths.token == ID_TOKEN;
    let missing = if is_id_token {
        "no id_token"
    } else {
        "no access_token"
    };
    let token = token(found.wanted.and_then(text), missing)?;

    // The response and the token itself can both state a lifetime. The shorter one counts.
    let now = answer.now();
    let earliest = |all: &[Value]| {
        lifetime::earliest(all.iter().map(|value| lifetime::from_field(value, now)))
    };
    let by_configured_field =
        value_at(paths.expiry).and_then(|expiry| lifetime::from_field(&expiry, now));
    // `expires_in` belongs to the access token.
    let by_standard_fields = (!is_id_token).then(|| earliest(&found.expiries)).flatten();
    let by_token = lifetime::from_jwt(token.expose_str().unwrap_or(""), answer.date());

    Ok(Tokens {
        minted: Minted {
            scopes: found.scope.as_ref().and_then(scopes),
            ..Minted::new(
                token,
                lifetime::earliest([by_configured_field.or(by_standard_fields), by_token]),
            )
        },
        refresh_token: value_at(paths.refresh_token)
            .and_then(text)
            .or(found.refresh_token),
        // Keycloak sends 0 for refresh tokens that do not expire.
        refresh_lifetime: earliest(&found.refresh_expiries)
            .filter(|valid_for| !valid_for.is_zero()),
    })
}

/// A body from its first `{`. Some issuers write warnings of PHP or `callback(` before the object.
pub(crate) fn skip_to_object(body: &[u8]) -> &[u8] {
    let start = body.iter().position(|b| *b == b'{');
    &body[start.unwrap_or(body.len())..]
}

/// Parses a JSON object or a form. `wanted` is a name or a path.
fn fields(body: &[u8], wanted: &str) -> Result<ResponseFields, UnusableResponse> {
    let path: Vec<String> = wanted.split('.').map(snake_case_name).collect();
    let name = path.last().map_or(ACCESS_TOKEN, String::as_str);
    let mut fields = ResponseFields::default();

    // Try a form first. If that has neither the wanted field nor an error, look for JSON.
    if !body.starts_with(b"{") {
        for (key, value) in url::form_urlencoded::parse(body) {
            let key = snake_case_name(&key);
            if key == name || is_known(&key) {
                fields.set(name, &key, Value::String(value.into_owned()));
            }
        }
    }
    if fields.wanted.is_some() || fields.error.is_some() {
        return Ok(fields);
    }

    let mut parser = serde_json::Deserializer::from_slice(skip_to_object(body));
    let parsed = Search(&path).deserialize(&mut parser);
    let unreadable = UnusableResponse::Problem("a body that is not a token response");
    parsed.ok().flatten().ok_or(unreadable)
}

/// The body of a successful response, without white space and a byte order mark around it.
pub(crate) fn body(answer: &IssuerResponse) -> Result<&[u8], UnusableResponse> {
    if !answer.status.is_success() {
        return Err(UnusableResponse::Refusal);
    }
    let body = answer.body.as_ref();
    let body = body.ok_or(UnusableResponse::Problem("a body that is too long"))?;
    let body = body.strip_prefix(b"\xef\xbb\xbf").unwrap_or(body);
    match body.trim_ascii() {
        [] => Err(UnusableResponse::Problem("an empty body")),
        body => Ok(body),
    }
}

/// Parses the JSON object of a successful response.
///
/// # Errors
/// [`UnusableResponse`], by status and body.
pub(crate) fn json<T: DeserializeOwned>(answer: &IssuerResponse) -> Result<T, UnusableResponse> {
    let body = body(answer)?;
    // serde would accept an array with the fields in order.
    let is_object = body.starts_with(b"{");
    is_object
        .then(|| serde_json::from_slice(body).ok())
        .flatten()
        .ok_or(UnusableResponse::Problem(
            "a body that is not a token response",
        ))
}

/// Checks that a token exists and is allowed in an HTTP header.
///
/// # Errors
/// `missing`, or a problem with its characters.
pub(crate) fn token(
    token: Option<Secret>,
    missing: &'static str,
) -> Result<Secret, UnusableResponse> {
    let token = token.filter(|token| !token.is_empty());
    let token = token.ok_or(UnusableResponse::Problem(missing))?;
    // RFC 6750 §2.1. Other characters could inject HTTP headers, and a token with spaces is a
    // message.
    if token.expose().iter().all(u8::is_ascii_graphic) {
        Ok(token)
    } else {
        Err(UnusableResponse::Problem("a token with invalid characters"))
    }
}

/// Parses granted scopes. Some issuers separate them by commas, or send a list.
fn scopes(scope: &Value) -> Option<Vec<String>> {
    let split = |text: &str| {
        let scopes = text.split([' ', ',']).filter(|scope| !scope.is_empty());
        scopes.map(str::to_owned).collect::<Vec<_>>()
    };
    let mut scopes = match scope {
        Value::String(text) => split(text),
        Value::Array(list) => list
            .iter()
            .filter_map(Value::as_str)
            .flat_map(split)
            .collect(),
        _ => return None,
    };
    scopes.truncate(SCOPES_MAX);
    Some(scopes)
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use base64::Engine;
    use base64::engine::general_purpose::URL_SAFE_NO_PAD;
    use http::StatusCode;
    use zeroize::Zeroizing;

    use super::*;

    fn answer(status: u16, body: &str) -> IssuerResponse {
        IssuerResponse {
            status: StatusCode::from_u16(status).unwrap(),
            headers: http::HeaderMap::new(),
            body: Some(Zeroizing::new(body.as_bytes().to_vec())),
            received_at: SystemTime::now(),
        }
    }

    fn access(body: &str) -> Result<Tokens, UnusableResponse> {
        read(&answer(200, body), ACCESS_TOKEN)
    }

    #[test]
    fn a_token_is_read_whatever_stands_around_it() {
        for (body, lifetime) in [
            (
                r#"{"access_token":"at","token_type":"Bearer","expires_in":60}"#,
                Some(60),
            ),
            (
                r#"{"access_token":"at","token_type":"bEARER","expires_in":"60"}"#,
                Some(60),
            ),
            (
                r#"{"access_token":"at","expires_in":null,"error":null}"#,
                None,
            ),
            (
                r#"{"access_token":"at","error":"","scope":["a"],"x":{"y":1}}"#,
                None,
            ),
            (
                r#"{"access_token":"at","token_type":null,"expires_in":0}"#,
                Some(0),
            ),
            ("\n {\"access_token\":\"at\",\"expires_in\":-1}", Some(0)),
        ] {
            let tokens = access(body).unwrap();
            assert_eq!(tokens.minted.token.expose(), b"at");
            assert_eq!(
                tokens.minted.lifetime,
                lifetime.map(Duration::from_secs),
                "{body}"
            );
            assert!(tokens.refresh_token.is_none());
        }
        let created = read(&answer(201, r#"{"access_token":"at"}"#), ACCESS_TOKEN);
        assert!(created.is_ok());
    }

    /// Each body comes from a public bug report; its refresh token was lost.
    #[test]
    fn a_rotated_refresh_token_is_found_in_unusual_bodies() {
        for body in [
            "access_token=at&token_type=bearer&expires_in=60&refresh_token=rt",
            r#"{"code":0,"data":{"access_token":"at","expires_in":60,"refresh_token":"rt"}}"#,
            r#"{"refresh_token":"rt","expires_in":60,"token":{"access_token":"at"}}"#,
            r#"{"access_token":"at","refresh_token":"rt","expires_in":60,"scope":5,"x":[{"error":"y"}]}"#,
            r#"{"access_token":"at","access_token":"at","refresh_token":"rt","expires_in":"60"} trailing"#,
            "\u{feff}{\"access_token\":\"at\",\"refresh_token\":\"rt\",\"expires\":60}",
        ] {
            let tokens = access(body).unwrap();
            assert_eq!(tokens.minted.token.expose(), b"at", "{body}");
            assert_eq!(tokens.refresh_token.unwrap().expose(), b"rt", "{body}");
            assert_eq!(
                tokens.minted.lifetime,
                Some(Duration::from_secs(60)),
                "{body}"
            );
        }
    }

    #[test]
    fn a_path_selects_the_token_and_the_fields_beside_it() {
        let body = r#"{"access_token":"bot","expires_in":9,"authed_user":{"access_token":"user","refresh_token":"rt","expires_in":7}}"#;
        let user = read(&answer(200, body), "authed_user.access_token").unwrap();
        assert_eq!(user.minted.token.expose(), b"user");
        assert_eq!(user.refresh_token.unwrap().expose(), b"rt");
        assert_eq!(user.minted.lifetime, Some(Duration::from_secs(7)));
        assert_eq!(access(body).unwrap().minted.token.expose(), b"bot");
        let missing = read(&answer(200, body), "other.access_token").unwrap_err();
        assert_eq!(missing, UnusableResponse::Problem("no access_token"));
    }

    #[test]
    fn a_new_refresh_token_is_a_rotation_and_its_absence_is_none() {
        for (body, new) in [
            (
                r#"{"access_token":"at","refresh_token":"rt2"}"#,
                Some(&b"rt2"[..]),
            ),
            (r#"{"access_token":"at","refresh_token":null}"#, None),
            (r#"{"access_token":"at","refresh_token":""}"#, None),
        ] {
            let tokens = access(body).unwrap();
            assert_eq!(
                tokens.refresh_token.as_ref().map(Secret::expose),
                new,
                "{body}"
            );
        }
    }

    #[test]
    fn responses_without_a_token_are_told_apart() {
        for (body, why) in [
            (
                r#"{"error":"bad_refresh_token"}"#,
                UnusableResponse::Refusal,
            ),
            (
                r#"{"access_token":"at","error":"x"}"#,
                UnusableResponse::Refusal,
            ),
            (r#"{"error":{"code":401}}"#, UnusableResponse::Refusal),
            ("", UnusableResponse::Problem("an empty body")),
            (" \r\n", UnusableResponse::Problem("an empty body")),
            ("{}", UnusableResponse::Problem("no access_token")),
            (
                r#"{"access_token":""}"#,
                UnusableResponse::Problem("no access_token"),
            ),
            (
                r#"{"access_token":null}"#,
                UnusableResponse::Problem("no access_token"),
            ),
            (
                r#"{"access_token":5}"#,
                UnusableResponse::Problem("no access_token"),
            ),
            (
                r#"{"access_token":"a"#,
                UnusableResponse::Problem("a body that is not a token response"),
            ),
            (
                "[]",
                UnusableResponse::Problem("a body that is not a token response"),
            ),
            (
                r#"["at"]"#,
                UnusableResponse::Problem("a body that is not a token response"),
            ),
            ("error=bad_verification_code", UnusableResponse::Refusal),
            (
                r#"{"ok":false,"error":"invalid_refresh_token"}"#,
                UnusableResponse::Refusal,
            ),
            (
                "<html>",
                UnusableResponse::Problem("a body that is not a token response"),
            ),
            (
                "{\"access_token\":\"a\\r\\nX: y\"}",
                UnusableResponse::Problem("a token with invalid characters"),
            ),
        ] {
            assert_eq!(access(body).unwrap_err(), why, "{body}");
        }
        let refused = read(&answer(400, r#"{"access_token":"at"}"#), ACCESS_TOKEN);
        assert_eq!(refused.unwrap_err(), UnusableResponse::Refusal);
    }

    #[test]
    fn a_body_that_is_not_utf8_is_no_token_response() {
        let mut answer = answer(200, "");
        answer.body = Some(Zeroizing::new(b"{\"access_token\":\"\xff\"}".to_vec()));
        assert!(matches!(
            read(&answer, ACCESS_TOKEN),
            Err(UnusableResponse::Problem(_))
        ));
        answer.body = None;
        let problem = UnusableResponse::Problem("a body that is too long");
        assert_eq!(read(&answer, ACCESS_TOKEN).unwrap_err(), problem);
    }

    #[test]
    fn a_jwt_tells_its_lifetime_where_the_answer_does_not() {
        let payload = URL_SAFE_NO_PAD.encode(r#"{"iat":1000,"exp":1300}"#);
        let body = format!(r#"{{"access_token":"e30.{payload}.s","id_token":"e30.{payload}.s"}}"#);
        let tokens = access(&body).unwrap();
        assert_eq!(tokens.minted.lifetime, Some(Duration::from_secs(300)));
        let body = body.replace('{', r#"{"expires_in":3600,"#);
        let id = read(&answer(200, &body), ID_TOKEN).unwrap();
        assert_eq!(
            id.minted.lifetime,
            Some(Duration::from_secs(300)),
            "not the access token's"
        );
    }

    #[test]
    fn debug_shows_no_token() {
        let tokens = access(r#"{"access_token":"hunter2","refresh_token":"hunter3"}"#).unwrap();
        assert!(!format!("{tokens:?}").contains("hunter"));
    }
}
