//! The output of `evermint keys status`: tables of key-encryption keys (KEKs), data keys and
//! signing keys.

use evermint_proto::v1;
use evermint_report::page::{Cell, Page, Row, Tone, absolute};

use crate::common::out::Render;

fn kek_row(kek: &v1::KeyEncryptionKey, _: &Page) -> Row {
    let replicas: Vec<_> = kek.replicas.iter().map(u64::to_string).collect();
    vec![
        ("KEK", kek.name.as_str().into()),
        ("DATA KEYS", u64::from(kek.data_keys).into()),
        (
            "REPLICAS",
            crate::common::view::text_cell(&replicas.join(",")),
        ),
        ("STATUS", kek_status(kek)),
    ]
}

fn data_key_row(key: &v1::DataKey, is_newest: bool) -> Row {
    let status = match (is_newest, key.secrets) {
        (true, _) => Cell::new("encrypts new secrets", Tone::Good),
        (false, 0) => Cell::new("kept for journals and backups", Tone::Dim),
        (false, _) => Cell::new("its secrets are being re-encrypted", Tone::Warn),
    };
    vec![
        ("DATA KEY", u64::from(key.id).into()),
        ("KEK", key.kek.as_str().into()),
        ("SECRETS", key.secrets.into()),
        ("STATUS", status),
    ]
}

fn signing_key_row(key: &v1::SigningKey, _: &Page) -> Row {
    let status = match key.ends_at_ms {
        None => Cell::new("signs sandbox tokens", Tone::Good),
        Some(end) => {
            let text = format!("its tokens expire by {}", absolute(end));
            Cell::new(text, Tone::Dim)
        }
    };
    vec![("SIGNING KEY", key.id.as_str().into()), ("STATUS", status)]
}

impl Render for v1::Authority {
    fn render(&self, page: &mut Page) {
        page.line(format!("certificate authority: {}", self.fingerprint));
        if !self.waits_for.is_empty() {
            let text = format!("it is being replaced, and waits for {}", self.waits_for);
            page.line(Cell::new(text, Tone::Warn));
        }
    }
}

/// Whether the cluster uses a KEK, and whether the operator still has to keep it.
fn kek_status(kek: &v1::KeyEncryptionKey) -> Cell {
    if !kek.waits_for.is_empty() {
        return Cell::new(format!("waits for {}", kek.waits_for), Tone::Warn);
    }
    match (kek.needed_for.is_empty(), kek.wanted_by.is_empty()) {
        (false, false) => Cell::new("in use", Tone::Good),
        (false, true) => Cell::new(format!("needed: {}", kek.needed_for.join("; ")), Tone::Warn),
        (true, true) => Cell::new("needed only for backups", Tone::Good),
        (true, false) => Cell::new("not in use yet", Tone::Warn),
    }
}

impl Render for v1::GetKeyStatusResponse {
    fn render(&self, page: &mut Page) {
        page.table(&self.keks, "no key-encryption key is in use yet", kek_row);
        page.line("");
        let newest = self.data_keys.last().map(|key| key.id);
        page.table(&self.data_keys, "no data key yet", |key, _| {
            data_key_row(key, Some(key.id) == newest)
        });
        if !self.signing_keys.is_empty() {
            page.line("");
            page.table(&self.signing_keys, "", signing_key_row);
        }
        if let Some(authority) = &self.authority {
            page.line("");
            authority.render(page);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::common::view::tests::shown;

    #[test]
    fn keys_are_told_by_name_with_what_holds_them_up() {
        let kek = |name: &str, data_keys, wanted_by: &[u64], needed_for: &[&str], waits: &str| {
            v1::KeyEncryptionKey {
                name: name.to_owned(),
                data_keys,
                replicas: vec![1, 2],
                wanted_by: wanted_by.to_vec(),
                needed_for: needed_for.iter().map(|why| (*why).to_owned()).collect(),
                waits_for: waits.to_owned(),
            }
        };
        let answer = v1::GetKeyStatusResponse {
            keks: vec![
                kek("aaaa", 1, &[], &["it wraps data key 1"], ""),
                kek("bbbb", 1, &[1, 2], &["it wraps data key 2"], ""),
                kek("cccc", 0, &[1], &[], "replica 2, to be started with it"),
                kek("dddd", 0, &[], &[], ""),
            ],
            data_keys: [(1, "aaaa", 4), (2, "bbbb", 7)]
                .map(|(id, kek, secrets)| v1::DataKey {
                    id,
                    kek: kek.to_owned(),
                    secrets,
                })
                .to_vec(),
            secrets_to_reseal: 4,
            position: 9,
            signing_keys: vec![v1::SigningKey {
                id: "k1".to_owned(),
                since_ms: 1,
                ends_at_ms: None,
            }],
            authority: Some(v1::Authority {
                fingerprint: "abcd".to_owned(),
                since_ms: 1,
                waits_for: "replica 2".to_owned(),
            }),
        };
        assert_eq!(
            shown(&answer),
            "KEK   DATA KEYS  REPLICAS  STATUS\n\
             aaaa  1          1,2       needed: it wraps data key 1\n\
             bbbb  1          1,2       in use\n\
             cccc  0          1,2       waits for replica 2, to be started with it\n\
             dddd  0          1,2       needed only for backups\n\
             \n\
             DATA KEY  KEK   SECRETS  STATUS\n\
             1         aaaa  4        its secrets are being re-encrypted\n\
             2         bbbb  7        encrypts new secrets\n\
             \n\
             SIGNING KEY  STATUS\n\
             k1           signs sandbox tokens\n\
             \n\
             certificate authority: abcd\n\
             it is being replaced, and waits for replica 2\n"
        );
    }
}
