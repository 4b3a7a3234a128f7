//! Decodes and encodes the page tokens of the methods that return lists.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use evermint_core::id::Workspace;

use crate::error::{self, Error};
use crate::operations::objects::Object;
use crate::operations::page::{Age, PageRequest};
use crate::validate::{INVALID_PAGE_TOKEN, RequestValidator};

/// Encodes where the next page begins; empty after the last page.
fn token(next: Option<Age>) -> String {
    next.map_or_default(|(created_at, id)| format!("{created_at:x}.{id:x}"))
}

/// Maximum size of a page's entries. With its other fields, a page stays below the 4 MiB that gRPC
/// clients accept by default.
const ENTRY_BYTES_MAX: usize = (4 << 20) - (16 << 10);

/// Encodes the objects of a page, as far as they fit into one message. Returns the entries, and the
/// last object if others were left for the next page.
pub(super) fn fill<T, M: prost::Message>(
    objects: &[T],
    encode: impl Fn(&T) -> Option<M>,
) -> (Vec<M>, Option<&T>) {
    let mut entries = Vec::new();
    let mut bytes = 0;
    for (n, object) in objects.iter().enumerate() {
        let Some(entry) = encode(object) else {
            continue;
        };

        // An entry is preceded by a tag of one byte, and its length.
        let length = entry.encoded_len();
        bytes += 1 + prost::length_delimiter_len(length) + length;
        if bytes > ENTRY_BYTES_MAX && !entries.is_empty() {
            return (entries, Some(&objects[n - 1]));
        }
        entries.push(entry);
    }
    (entries, None)
}

/// [`fill`] for a list that is ordered by age. Returns the entries and the token of the next page.
pub(super) fn fill_by_age<T: Object, M: prost::Message>(
    (items, next): (Vec<Arc<T>>, Option<Age>),
    encode: impl Fn(&T) -> Option<M>,
) -> (Vec<M>, String) {
    let (entries, last) = fill(&items, |object| encode(object));
    (entries, token(last.map(|object| object.age()).or(next)))
}

/// Decodes the request for a list. No workspace means all of them.
pub(super) fn request(
    workspace: &str,
    all_workspaces: bool,
    token: &str,
    size: u32,
) -> Result<(Option<Workspace>, PageRequest), Error> {
    let mut fields = RequestValidator::default();
    let workspace = workspaces(&mut fields, workspace, all_workspaces);
    let after = fields.page_token(token, decode);
    fields.finish(|| Some((workspace?, PageRequest::new(after, size))))
}

/// Decodes which workspace to list. The inner `None` means all of them, and the outer one that the
/// field is invalid.
pub(super) fn workspaces(
    fields: &mut RequestValidator,
    workspace: &str,
    all_workspaces: bool,
) -> Option<Option<Workspace>> {
    if all_workspaces && !workspace.is_empty() {
        fields.problem("workspace", "must be empty with all_workspaces");
    }
    if all_workspaces {
        Some(None)
    } else {
        fields.workspace(workspace).map(Some)
    }
}

/// Returns a page of a short list whose entries have unique keys, and the token of the next page.
///
/// Without a size, the page has all entries.
pub(super) fn by_key<T>(
    entries: impl Iterator<Item = (String, T)>,
    token: &str,
    size: u32,
) -> Result<(Vec<T>, String), Error> {
    let after = URL_SAFE_NO_PAD.decode(token);
    let after = after.map_err(|_| error::invalid_field("page_token", INVALID_PAGE_TOKEN))?;
    let mut rest: Vec<_> = entries
        .filter(|(key, _)| *key.as_bytes() > *after)
        .collect();
    let mut next = String::new();
    if size > 0 {
        rest.sort_by(|a, b| a.0.cmp(&b.0));
        let size = PageRequest::<()>::new(None, size).size;
        if rest.len() > size {
            rest.truncate(size);
            next = URL_SAFE_NO_PAD.encode(&rest[size - 1].0);
        }
    }
    Ok((rest.into_iter().map(|(_, entry)| entry).collect(), next))
}

/// The reverse of [`token`].
fn decode(token: &str) -> Option<Age> {
    let (created_at, id) = token.split_once('.')?;
    let created_at = u64::from_str_radix(created_at, 16).ok()?;
    Some((created_at, u128::from_str_radix(id, 16).ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_deleted_entry_does_not_shift_the_next_page() {
        let page = |names: &str, token: &str, size| {
            by_key(names.chars().map(|c| (c.to_string(), c)), token, size).unwrap()
        };
        let (first, token) = page("dcab", "", 2);
        assert_eq!(first, ['a', 'b']);
        assert_eq!(page("dca", &token, 2), (vec!['c', 'd'], String::new()));
        assert_eq!(page("dcab", "", 0).0.len(), 4);
    }

    #[test]
    fn a_page_ends_before_it_exceeds_the_limit_of_a_message() {
        let megabytes = [1, 1, 1, 1, 9, 1];
        let page = |objects| {
            let (entries, last) = fill(objects, |size: &usize| Some("x".repeat(size << 20)));
            (entries.len(), last.is_some())
        };

        assert_eq!(page(&megabytes[..3]), (3, false));
        assert_eq!(page(&megabytes), (3, true));
        // An entry that is too large by itself must not end the list.
        assert_eq!(page(&megabytes[4..]), (1, true));
    }

    #[test]
    fn a_page_token_is_decoded_as_it_was_encoded() {
        let age = Some((7, 1 << 100));
        let mut fields = RequestValidator::default();
        assert_eq!(fields.page_token(&token(age), decode), age);
        assert_eq!(fields.page_token(&token(None), decode), None);
        assert!(!fields.has("page_token"));
        assert_eq!(fields.page_token("7", decode), None);
        assert!(fields.has("page_token"));
    }
}
