//! Tells the ASN.1 structures of keys and certificates apart by their outer fields.
//!
//! A file in DER has no label as PEM has, so its type has to be inferred before a parser can be
//! chosen.

use x509_parser::asn1_rs::{Any, Class, FromBer as _, Tag};

/// The first byte of a `SEQUENCE`.
const SEQUENCE: u8 = 0x30;
/// The content of the OID `signedData`
/// ([RFC 5652 §5.1](https://www.rfc-editor.org/rfc/rfc5652#section-5.1)).
const SIGNED_DATA: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 7, 2];

/// The label under which PEM has this structure; `None` if the bytes are no key or certificate.
pub(crate) fn label(bytes: &[u8]) -> Option<&'static str> {
    let (rest, outer) = Any::from_ber(bytes).ok()?;
    if bytes[0] != SEQUENCE || !rest.trim_ascii().is_empty() {
        return None;
    }
    let fields = fields(outer.data)?;
    let tag = |(_, field): &(_, Any<'_>)| match field.class() {
        Class::Universal => field.tag(),
        _ => Tag(0),
    };
    let tags: Vec<Tag> = fields.iter().map(tag).collect();
    Some(match tags[..] {
        [Tag::Sequence, Tag::Sequence, Tag::BitString] => signed(fields[0].1.data)?,
        [Tag::Sequence, Tag::BitString] => "PUBLIC KEY",
        [Tag::Sequence, Tag::OctetString] => "ENCRYPTED PRIVATE KEY",
        [Tag::Integer, Tag::Integer] => "RSA PUBLIC KEY",
        [Tag::Integer, Tag::Integer, Tag::Integer, ..] => "RSA PRIVATE KEY",
        [Tag::Integer, Tag::OctetString, ..] => "EC PRIVATE KEY",
        [Tag::Integer, Tag::Sequence, Tag::OctetString, ..] => "PRIVATE KEY",
        [Tag::Integer, Tag::Sequence, ..] if fields[0].1.data == [3] => "PKCS12",
        [Tag::Oid, _] if fields[0].1.data == SIGNED_DATA => "PKCS7",
        _ => return None,
    })
}

/// Tells a certificate from a certificate request by its signed part: a request has at most four
/// fields there, and a certificate at least six.
fn signed(content: &[u8]) -> Option<&'static str> {
    Some(match fields(content)?.len() {
        ..=4 => "CERTIFICATE REQUEST",
        _ => "CERTIFICATE",
    })
}

/// The structure without the line break that a tool has added to it.
pub(crate) fn exact(bytes: &[u8]) -> &[u8] {
    let rest = Any::from_ber(bytes).map_or(0, |(rest, _)| rest.len());
    &bytes[..bytes.len() - rest]
}

/// The certificates of a PKCS #7 bundle (`.p7b`).
pub(crate) fn bundled(bytes: &[u8]) -> Option<Vec<&[u8]>> {
    let inside = |bytes, at: usize| Some(fields(bytes)?.get(at)?.1.data);

    // `ContentInfo`, its field `content`, and the `SignedData` in that. The certificates are in its
    // field `[0]`.
    let signed_data = inside(inside(inside(bytes, 0)?, 1)?, 0)?;
    let is_set = |field: &Any<'_>| field.class() == Class::ContextSpecific && field.tag() == Tag(0);
    let (_, set) = fields(signed_data)?.into_iter().find(|(_, f)| is_set(f))?;
    Some(fields(set.data)?.into_iter().map(|(all, _)| all).collect())
}

/// Splits the content of a structure into its fields, each with its whole encoding.
fn fields(mut bytes: &[u8]) -> Option<Vec<(&[u8], Any<'_>)>> {
    let mut fields = Vec::new();
    while !bytes.is_empty() {
        let (rest, field) = Any::from_ber(bytes).ok()?;
        fields.push((&bytes[..bytes.len() - rest.len()], field));
        bytes = rest;
    }
    Some(fields)
}
