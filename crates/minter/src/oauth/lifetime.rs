//! Determines the lifetime of a token: from the response, or from the token itself if it is a JWT.

use std::time::{Duration, SystemTime};

use jiff::fmt::rfc2822::DateTimeParser;
use serde::Deserialize;
use serde_json::Value;

use crate::oauth::jwt;

/// Maximum length of a JWT, in bytes.
const JWT_MAX: usize = 64 * 1024;

/// Tells durations from Unix times. A smaller number is a duration in seconds, and a larger one is
/// a Unix time in seconds. From 1,000 times this value on, it is a Unix time in milliseconds.
const TIMESTAMP_MIN: f64 = 1e9;

/// Parses `expires_in` ([RFC 6749 §5.1](https://www.rfc-editor.org/rfc/rfc6749#section-5.1)) and
/// similar fields: seconds from `now`, or a time as a number, in RFC 3339 or as an HTTP date. Zero
/// if the time is over, and `None` if the value is not plausible.
pub(crate) fn from_field(value: &Value, now: SystemTime) -> Option<Duration> {
    let number = match value {
        Value::Number(number) => number.as_f64()?,
        Value::String(text) => match text.trim().trim_end_matches('s').parse() {
            Ok(number) => number,
            Err(_) => {
                let end = http_date(text).map(|end| end.duration_since(now).unwrap_or_default());
                return until_rfc3339(text, now).or_else(|| plausible(end?.as_secs_f64()));
            }
        },
        Value::Null | Value::Bool(_) | Value::Array(_) | Value::Object(_) => return None,
    };

    let since_1970 = now
        .duration_since(SystemTime::UNIX_EPOCH)
        .ok()?
        .as_secs_f64();
    if number >= TIMESTAMP_MIN * 1_000.0 {
        plausible(number / 1_000.0 - since_1970)
    } else if number >= TIMESTAMP_MIN {
        plausible(number - since_1970)
    } else {
        plausible(number)
    }
}

/// The lifetime in a JWT, without checking its signature: the issuer sent it either way. It is the
/// time from `iat` until `exp`, or from `date`, the issuer's current time, if that is shorter.
/// `None` if the text is not a JWT or has no plausible expiry.
///
/// The token was just issued, so if `date` says that it has expired, `date` is more likely wrong
/// than `iat`. The result is then zero only if there is no `iat`.
pub(crate) fn from_jwt(token: &str, date: Option<SystemTime>) -> Option<Duration> {
    earliest(jwt_lifetimes(token, date)?)
}

/// Like [`from_jwt`], for a token that may have been issued long ago. Zero if it has expired.
pub(crate) fn left_in_jwt(token: &str, now: SystemTime) -> Option<Duration> {
    jwt_lifetimes(token, Some(now))?.into_iter().flatten().min()
}

/// The times from `date` and from `iat` until the expiry of a JWT.
fn jwt_lifetimes(token: &str, date: Option<SystemTime>) -> Option<[Option<Duration>; 2]> {
    #[derive(Deserialize)]
    struct Claims {
        exp: f64,
        iat: Option<f64>,
    }

    if token.split('.').count() != 3 || token.len() > JWT_MAX {
        return None;
    }
    let claims: Claims = jwt::claims(token)?;

    let now = date.and_then(|date| date.duration_since(SystemTime::UNIX_EPOCH).ok());
    let by_date = now.and_then(|now| plausible(claims.exp - now.as_secs_f64()));
    let by_issue = claims.iat.and_then(|iat| plausible(claims.exp - iat));
    Some([by_date, by_issue])
}

/// The time from `now` until `end`, if it is plausible. `end` is in seconds since 1970.
pub(crate) fn until(end: &Value, now: SystemTime) -> Option<Duration> {
    let now = now.duration_since(SystemTime::UNIX_EPOCH).ok()?;
    plausible(end.as_f64()? - now.as_secs_f64())
}

/// The time from `now` until `end` ([RFC 3339](https://www.rfc-editor.org/rfc/rfc3339)), if it is
/// plausible.
pub(crate) fn until_rfc3339(end: &str, now: SystemTime) -> Option<Duration> {
    let end: jiff::Timestamp = end.trim().parse().ok()?;
    until(&Value::from(end.as_second()), now)
}

/// The shortest of the known durations. Zero counts only if there is no other: some issuers use it
/// for "no expiry".
pub(crate) fn earliest(all: impl IntoIterator<Item = Option<Duration>>) -> Option<Duration> {
    let known = all.into_iter().flatten();
    known.min_by_key(|lifetime| (lifetime.is_zero(), *lifetime))
}

/// Maximum plausible lifetime in seconds: one year. Issuers use ten years and more for tokens
/// without expiry, or by mistake.
const LIFETIME_MAX: f64 = 366.0 * 86_400.0;

/// The duration in whole milliseconds, if it is at most [`LIFETIME_MAX`]. Less than a second is
/// zero.
fn plausible(seconds: f64) -> Option<Duration> {
    let seconds = if seconds < 1.0 { 0.0 } else { seconds };
    let fits = seconds <= LIFETIME_MAX;
    fits.then(|| Duration::from_millis((seconds * 1_000.0) as u64))
}

/// Parses an HTTP date ([RFC 9110 §5.6.7](https://www.rfc-editor.org/rfc/rfc9110#section-5.6.7)).
pub(crate) fn http_date(text: &str) -> Option<SystemTime> {
    let timestamp = DateTimeParser::new().parse_timestamp(text.trim()).ok()?;
    timestamp.try_into().ok()
}

#[cfg(test)]
mod tests {
    use base64::Engine;
    use base64::engine::general_purpose::URL_SAFE_NO_PAD;
    use serde_json::json;

    use super::*;

    fn secs(seconds: u64) -> Option<Duration> {
        Some(Duration::from_secs(seconds))
    }

    #[test]
    fn an_expiry_is_read_in_all_its_shapes() {
        let now = at(1_800_000_000).unwrap();
        for (value, expected) in [
            (json!(3600), secs(3600)),
            (json!(3599.5), Some(Duration::from_millis(3_599_500))),
            (json!("3600"), secs(3600)),
            (json!(" 3600.0 "), secs(3600)),
            (json!(1), secs(1)),
            (json!(null), None),
            (json!(0), secs(0)),
            (json!(0.4), secs(0)),
            (json!(-5), secs(0)),
            (json!("-5"), secs(0)),
            (json!(""), None),
            (json!("never"), None),
            (json!("inf"), None),
            (json!("NaN"), None),
            (json!(true), None),
            (json!([3600]), None),
            (json!(1e300), None),
            (json!(400_000_000), None),
            (json!(u64::MAX), None),
            (json!(315_360_000), None),
            (json!(31_536_000), secs(31_536_000)),
            (json!("600s"), secs(600)),
            (json!(1_800_000_600), secs(600)),
            (json!("1800000600"), secs(600)),
            (json!(1_800_000_600_000_u64), secs(600)),
            (json!(1_799_999_999), secs(0)),
            (json!("2027-01-15T08:10:00Z"), secs(600)),
            (json!("2027-01-15T07:00:00Z"), secs(0)),
            (json!("Fri, 15 Jan 2027 08:10:00 GMT"), secs(600)),
            (json!("Fri, 15 Jan 2027 07:00:00 GMT"), secs(0)),
        ] {
            assert_eq!(from_field(&value, now), expected, "{value}");
        }
    }

    fn jwt(claims: Value) -> String {
        format!("e30.{}.sig", URL_SAFE_NO_PAD.encode(claims.to_string()))
    }

    fn at(unix: u64) -> Option<SystemTime> {
        Some(SystemTime::UNIX_EPOCH + Duration::from_secs(unix))
    }

    #[test]
    fn an_old_jwt_has_no_time_left() {
        let token = jwt(json!({"exp": 1_000_600, "iat": 1_000_000}));
        assert_eq!(left_in_jwt(&token, at(1_000_100).unwrap()), secs(500));
        assert_eq!(left_in_jwt(&token, at(2_000_000).unwrap()), secs(0));
    }

    #[test]
    fn a_jwt_tells_its_lifetime() {
        for (claims, date, expected) in [
            (json!({"exp": 1_000_600, "iat": 1_000_000}), None, secs(600)),
            (json!({"exp": 1_000_600}), at(1_000_100), secs(500)),
            (
                json!({"exp": 1_000_600, "iat": 1_000_000}),
                at(1_000_100),
                secs(500),
            ),
            (
                json!({"exp": 1_000_600, "iat": 1_000_000}),
                at(999_000),
                secs(600),
            ),
            (
                json!({"exp": 1_000_600.0, "iat": 1_000_000}),
                None,
                secs(600),
            ),
            (json!({"exp": 1_000_600}), None, None),
            (json!({"exp": 1_000_600}), at(2_000_000), secs(0)),
            (
                json!({"exp": 1_000_600, "iat": 1_000_000}),
                at(2_000_000),
                secs(600),
            ),
            (json!({"exp": 99_999_999_999_u64, "iat": 0}), at(0), None),
            (json!({"iat": 5}), at(0), None),
            (json!({"exp": "soon"}), at(0), None),
        ] {
            assert_eq!(
                from_jwt(&jwt(claims.clone()), date),
                expected,
                "{claims} {date:?}"
            );
        }
    }

    #[test]
    fn a_token_that_is_not_a_jwt_has_no_claims() {
        for token in [
            "", "opaque", "a.b", "a.b.c", "a.b.c.d", "..", "e30.e30.", "a.!!.c",
        ] {
            assert_eq!(from_jwt(token, at(0)), None, "{token}");
        }
    }

    #[test]
    fn an_http_date_is_read() {
        assert_eq!(http_date("Sun, 06 Nov 1994 08:49:37 GMT"), at(784_111_777));
        assert_eq!(http_date("yesterday"), None);
    }
}
