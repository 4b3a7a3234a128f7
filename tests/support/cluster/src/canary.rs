//! Searches files and output of a process for planted secrets.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use base64::Engine;
use base64::engine::general_purpose::{STANDARD_NO_PAD, URL_SAFE_NO_PAD};

/// Minimum length of a secret: shorter texts appear by chance.
const NEEDLE_MIN: usize = 12;

/// The largest uncompressed size of a pack that is searched.
const PACK_MAX: usize = 1 << 20;

/// Secrets to search for, each as plain text, percent-encoded, reversed, in hex, and in base64 at
/// every alignment.
#[derive(Default)]
pub struct Canary {
    needles: Vec<Needle>,
}

struct Needle {
    bytes: Vec<u8>,
    what: String,
}

impl Canary {
    /// Adds a secret; `name` identifies it in findings.
    pub fn plant(&mut self, name: &str, secret: impl AsRef<[u8]>) {
        let secret = secret.as_ref();
        let mut add = |form: &str, bytes: Vec<u8>| {
            assert!(bytes.len() >= NEEDLE_MIN, "{name} is too short to look for");
            let what = format!("{name} ({form})");
            self.needles.push(Needle { bytes, what });
        };
        add("percent-encoded", percent_encoded(secret));
        add("backwards", secret.iter().rev().copied().collect());
        let hex = hex::encode(secret);
        add("clear", secret.to_vec());
        add("HEX", hex.to_uppercase().into());
        add("hex", hex.into());
        for shift in 0..3 {
            add("base64", at_alignment(&STANDARD_NO_PAD, secret, shift));
            add("base64url", at_alignment(&URL_SAFE_NO_PAD, secret, shift));
        }
    }

    /// Returns every finding in the files under `dir`, including their compressed records: the
    /// secret's name and the file.
    ///
    /// # Panics
    /// If a file cannot be read, since the search would prove nothing.
    pub fn search(&self, dir: &Path) -> Vec<String> {
        let by_start = self.by_start();
        let mut found = Vec::new();
        let mut dirs = vec![dir.to_owned()];
        while let Some(dir) = dirs.pop() {
            let entries = fs::read_dir(&dir).unwrap_or_else(|e| panic!("{}: {e}", dir.display()));
            for entry in entries.flatten() {
                let path = entry.path();
                if path.is_dir() {
                    dirs.push(path);
                    continue;
                }
                let mut bytes =
                    fs::read(&path).unwrap_or_else(|e| panic!("{}: {e}", path.display()));
                bytes.extend(unpacked(&bytes));
                let what = self.find(&by_start, &bytes);
                found.extend(what.map(|what| format!("{what} in {}", path.display())));
            }
        }
        found
    }

    /// Returns every finding in `bytes`.
    pub fn find_in(&self, bytes: &[u8]) -> Vec<String> {
        let found = self.find(&self.by_start(), bytes);
        found.map(str::to_owned).collect()
    }

    /// The needles by their first two bytes, so that one pass over a file finds all of them.
    fn by_start(&self) -> BTreeMap<[u8; 2], Vec<&Needle>> {
        let mut by_start: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for needle in &self.needles {
            let start = [needle.bytes[0], needle.bytes[1]];
            by_start.entry(start).or_default().push(needle);
        }
        by_start
    }

    fn find<'a>(
        &self,
        by_start: &BTreeMap<[u8; 2], Vec<&'a Needle>>,
        hay: &[u8],
    ) -> impl Iterator<Item = &'a str> + use<'a> {
        let mut starts = vec![false; 1 << 16];
        for start in by_start.keys() {
            starts[usize::from(u16::from_be_bytes(*start))] = true;
        }
        let mut found = Vec::new();
        for (at, pair) in hay.windows(2).enumerate() {
            let start = [pair[0], pair[1]];
            if starts[usize::from(u16::from_be_bytes(start))] {
                let here = by_start[&start]
                    .iter()
                    .filter(|needle| hay[at..].starts_with(&needle.bytes));
                found.extend(here.map(|needle| needle.what.as_str()));
            }
        }
        found.sort_unstable();
        found.dedup();
        found.into_iter()
    }
}

/// The content of a replica's packs in a file of any format. Compression splits a secret that begins
/// like an earlier text, so the file itself may not show it.
///
/// A pack is its length and an LZ4 block, whose content begins with the length of a short key. sled
/// splits a long pack, so only its start is found there. A checkpoint has whole packs.
fn unpacked(file: &[u8]) -> Vec<u8> {
    let pack_at = |start: usize| {
        let (length, block) = file[start..].split_first_chunk()?;
        let length = u32::from_le_bytes(*length) as usize;
        if !(NEEDLE_MIN..=PACK_MAX).contains(&length) {
            return None;
        }

        // Other data follows the block, so this ends with an error after it has written the content.
        let mut content = vec![0; length];
        drop(lz4_flex::block::decompress_into(block, &mut content));
        matches!(content[..4], [1..=255, 0, 0, 0]).then_some(content)
    };
    (0..file.len()).filter_map(pack_at).flatten().collect()
}

/// Encodes a secret as in the body of a token request.
fn percent_encoded(secret: &[u8]) -> Vec<u8> {
    let encode = |byte: &u8| match byte {
        b'A'..=b'Z' | b'a'..=b'z' | b'0'..=b'9' | b'-' | b'_' | b'.' | b'~' => vec![*byte],
        byte => format!("%{byte:02X}").into_bytes(),
    };
    secret.iter().flat_map(encode).collect()
}

/// Returns the base64 characters that depend on `secret` alone, if `shift` other bytes come before
/// it in a group of three, and any bytes after it.
fn at_alignment(engine: &impl Engine, secret: &[u8], shift: usize) -> Vec<u8> {
    let mut bytes = vec![0; shift];
    bytes.extend_from_slice(secret);
    let text = engine.encode(&bytes).into_bytes();
    // Each character has 6 bits; leave out those that contain a bit of a neighbour.
    let first = (shift * 8).div_ceil(6);
    let last = bytes.len() * 8 / 6;
    text[first..last].to_vec()
}

#[cfg(test)]
mod tests {
    use base64::engine::general_purpose::STANDARD;

    use super::*;

    const SECRET: &str = "canary-7f3a?~long-enough";

    fn found(content: &[u8]) -> Vec<String> {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("deep")).unwrap();
        fs::write(dir.path().join("deep/file"), content).unwrap();
        let mut canary = Canary::default();
        canary.plant("token", SECRET);
        canary.search(dir.path())
    }

    #[test]
    fn a_planted_secret_is_found_in_every_form() {
        for (form, content) in [
            ("clear", format!("x{SECRET}y").into_bytes()),
            ("hex", hex::encode(format!("x{SECRET}y")).into_bytes()),
            (
                "percent-encoded",
                b"x=canary-7f3a%3F~long-enough&y".to_vec(),
            ),
            ("backwards", b"hguone-gnol~?a3f7-yranac".to_vec()),
            ("HEX", hex::encode(SECRET).to_uppercase().into_bytes()),
            ("base64", STANDARD.encode(SECRET).into_bytes()),
            (
                "base64",
                STANDARD.encode(format!("a{SECRET}b")).into_bytes(),
            ),
            (
                "base64",
                STANDARD.encode(format!("ab{SECRET}")).into_bytes(),
            ),
            (
                "base64url",
                URL_SAFE_NO_PAD
                    .encode(format!("{{\"t\":\"{SECRET}\"}}"))
                    .into_bytes(),
            ),
        ] {
            let found = found(&content);
            let form = format!("({form})");
            assert!(found.iter().any(|f| f.contains(&form)), "{form}: {found:?}");
        }
    }

    #[test]
    fn a_secret_is_found_in_a_pack_that_splits_it() {
        let content = format!("\x01\0\0\0k canary-7f3a?~other {SECRET} and more records");
        let pack = lz4_flex::block::compress_prepend_size(content.as_bytes());
        assert!(!String::from_utf8_lossy(&pack).contains(SECRET));

        let file = [b"header", &pack[..], b"checksum"].concat();
        assert!(found(&file).iter().any(|f| f.contains("(clear)")));
    }

    #[test]
    fn a_missing_object_is_not_found() {
        assert!(found(b"canary-7f3a?~long-enoug").is_empty());
    }
}
