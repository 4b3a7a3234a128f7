//! The expiry of material. Client secrets, certificates and refresh tokens expire, too; without a
//! warning, the first sign is a failed mint. Operators configure the expiry, and issuers report
//! that of refresh tokens. The status warns before the first one.
//!
//! An expiry that each mint extends needs no warning, because the next mint is due earlier. An
//! expiry that does not move between mints is the end of the authorization, and a user has to
//! authorize again.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::connector::Usage;
use crate::credential::{LearnedExpiry, Refresh};
use crate::mint::SealedMint;
use crate::small_map::SmallMap;
use crate::spent::REFRESH_TOKEN;
use crate::time::CalendarMs;

const DAY: Duration = Duration::from_secs(86_400);

/// The status warns this long before the expiry.
pub const SOON: Duration = Duration::from_secs(30 * 86_400);

/// Suffix for the name of a secret's successor, such as `client_secret_next`, which is stored
/// beside it.
pub const NEXT: &str = "_next";

/// The warning is urgent this long before the expiry.
pub const URGENT: Duration = Duration::from_secs(7 * 86_400);

/// Updates `known` with the lifetimes of material that the issuer reported in `mint`. If an item is
/// replaced without a new lifetime, its expiry becomes unknown. The lifetimes start at `sent_at`;
/// `last_mint_at` is the time of the previous committed mint.
pub(crate) fn learn(
    known: &mut SmallMap<String, LearnedExpiry>,
    sent_at: CalendarMs,
    last_mint_at: Option<CalendarMs>,
    mint: &SealedMint,
) {
    let lifetimes_ms = &mint.material_lifetimes_ms;
    known
        .retain(|name, _| lifetimes_ms.contains_key(name) || !mint.new_material.contains_key(name));

    let since_last_mint = last_mint_at.map_or(Duration::ZERO, |last| sent_at.since(last));
    for (name, ms) in lifetimes_ms {
        let at = sent_at + Duration::from_millis(*ms);

        // If the expiry moved by less than half of the time since the last mint, mints do not
        // extend it.
        let is_fixed = match known.get(name) {
            Some(earlier) if since_last_mint > Duration::ZERO => {
                at.since(earlier.at) < since_last_mint / 2
            }
            Some(earlier) => earlier.is_fixed,
            None => false,
        };
        known.extend([(name.clone(), LearnedExpiry { at, is_fixed })]);
    }
}

/// The expiry of each item of material: as the issuer has reported it, or else as it is known from
/// the login or the configuration.
pub fn expiries(refresh: &Refresh) -> BTreeMap<String, CalendarMs> {
    let learned = refresh.learned_expiries.iter();
    let learned = learned.map(|(name, expiry)| (name.clone(), expiry.at));
    let mut expiries = refresh.config.material_ends.clone();
    if let Some(Usage::Connection { login_ends_at, .. }) = refresh.usage.as_deref() {
        expiries.extend(login_ends_at.map(|end| (REFRESH_TOKEN.to_owned(), end)));
    }
    expiries.extend(learned);
    expiries
}

/// The expiries that need an operator's action: those that mints do not extend. Of a secret and its
/// successor (`client_secret` and `client_secret_next`), only the later expiry counts.
pub fn deadlines(refresh: &Refresh) -> BTreeMap<String, CalendarMs> {
    let mut deadlines = expiries(refresh);
    let learned = &refresh.learned_expiries;
    deadlines.retain(|name, _| learned.get(name).is_none_or(|expiry| expiry.is_fixed));

    let pairs = refresh.material.keys().filter_map(|next| {
        let name = next.strip_suffix(NEXT)?;
        refresh.material.contains_key(name).then_some((name, next))
    });
    for (name, next) in pairs {
        // If only one of the two has a deadline, the other one outlasts it, so neither is listed.
        let ends = (deadlines.remove(name), deadlines.remove(next));
        if let (Some(end), Some(next_end)) = ends {
            let later = if end < next_end { next.as_str() } else { name };
            deadlines.insert(later.to_owned(), end.max(next_end));
        }
    }
    deadlines
}

/// The warning for the material that expires first, with a remedy. `None` while it is far away.
pub fn warning(
    deadlines: &BTreeMap<String, CalendarMs>,
    now: CalendarMs,
) -> Option<(String, &'static str)> {
    let (name, end) = deadlines.iter().min_by_key(|(_, end)| **end)?;
    let left = end.since(now);
    let days = left.as_secs() / DAY.as_secs();
    let when = match days {
        _ if *end <= now => "has expired".to_owned(),
        0 => "expires within a day".to_owned(),
        1 => "expires in 1 day".to_owned(),
        days => format!("expires in {days} days"),
    };

    let remedy = match left {
        left if left <= URGENT => {
            "replace it now: get a new one from the issuer and configure the refresh with it"
        }
        left if left <= SOON => {
            "replace it before it expires: get a new one from the issuer and configure the refresh with it"
        }
        _ => return None,
    };
    Some((format!("material {name} {when}"), remedy))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_expiry_causes_a_warning_when_it_is_near() {
        let now = CalendarMs(1_000);
        let in_days = |days: u64| now + DAY * u32::try_from(days).unwrap();
        for (days, said, todo) in [
            (31, "", ""),
            (30, "material b expires in 30 days", "before it expires"),
            (8, "material b expires in 8 days", "before it expires"),
            (7, "material b expires in 7 days", "now"),
            (1, "material b expires in 1 day", "now"),
            (0, "material b has expired", "now"),
        ] {
            let ends = BTreeMap::from([
                ("a".to_owned(), in_days(100)),
                ("b".to_owned(), in_days(days)),
            ]);
            let (cause, remedy) = warning(&ends, now).unwrap_or_default();
            assert_eq!(cause, said);
            assert!(remedy.contains(todo), "{remedy}");
        }
        let ends = BTreeMap::from([("a".to_owned(), now + DAY / 2)]);
        let (cause, _) = warning(&ends, now).unwrap();
        assert_eq!(cause, "material a expires within a day");
        assert_eq!(warning(&BTreeMap::new(), now), None);
    }
}
