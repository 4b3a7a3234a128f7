//! The encoding of records, log entries and journals: MessagePack with the names of fields.
//!
//! Fields and variants are found by their names, so a later version can add some and still read
//! what an earlier one wrote. The rules for a change:
//!
//! - A new field is `#[serde(default, skip_serializing_if = "…")]`: a record that does not use it
//!   has the same bytes in every version, and so the same digest on every replica.
//! - A new field, variant or command is used only from the [feature level](crate::version) on that
//!   brings it.
//! - Names and types of fields never change, and a name is never used again. `Option<Option<T>>`
//!   cannot be stored.

use std::io;

use rmp_serde::config::BytesMode;
use rmp_serde::decode::Error as DecodeError;
use rmp_serde::{Deserializer, Serializer};
use serde::Serialize;
use serde::de::DeserializeOwned;

/// How deeply arrays and maps may be nested, so that damaged data cannot overflow the stack.
const DEPTH_MAX: usize = 128;

/// The bytes are not a value of the expected type.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("cannot be read: {0}")]
pub struct Unreadable(Box<str>);

impl Unreadable {
    /// Describes `error` without the offending value, which may be a secret.
    fn without_value(error: &DecodeError) -> Self {
        let text = match error {
            // serde writes, for example: invalid type: string "…", expected u8
            DecodeError::Syntax(message)
                if message.starts_with("invalid type: ")
                    || message.starts_with("invalid value: ") =>
            {
                let expected = message
                    .rsplit_once(", expected ")
                    .map_or("another value", |(_, expected)| expected);
                format!("expected {expected}")
            }
            DecodeError::DepthLimitExceeded => "expected less nesting".to_owned(),
            other => other.to_string(),
        };
        Self(text.into())
    }
}

/// Implements the conversions for `#[serde(try_from = "String", into = "String")]` with `FromStr`
/// and `Display`.
#[macro_export]
macro_rules! string_conversions {
    ($type:ty) => {
        impl TryFrom<String> for $type {
            type Error = <Self as ::std::str::FromStr>::Err;

            fn try_from(text: String) -> ::std::result::Result<Self, Self::Error> {
                text.parse()
            }
        }

        impl From<$type> for String {
            fn from(value: $type) -> Self {
                value.to_string()
            }
        }
    };
}

/// Whether a new field is left out, for `skip_serializing_if`.
pub fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// The bytes of a value.
pub fn encode<T: Serialize>(value: &T) -> Vec<u8> {
    encode_after(Vec::with_capacity(256), value)
}

/// `head`, followed by the bytes of a value.
pub fn encode_after<T: Serialize>(mut head: Vec<u8>, value: &T) -> Vec<u8> {
    write(Sink::Bytes(&mut head), value);
    head
}

/// How many bytes [`encode`] gives.
pub fn encoded_len<T: Serialize>(value: &T) -> usize {
    let mut len = 0;
    write(Sink::Length(&mut len), value);
    len
}

/// Reads a value back.
///
/// # Errors
/// [`Unreadable`] says what does not fit; it never repeats a value.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Unreadable> {
    let mut deserializer = Deserializer::from_read_ref(bytes);
    deserializer.set_max_depth(DEPTH_MAX);
    T::deserialize(&mut deserializer).map_err(|error| Unreadable::without_value(&error))
}

fn write<T: Serialize>(to: Sink<'_>, value: &T) {
    let mut serializer = Serializer::new(to)
        .with_struct_map()
        .with_bytes(BytesMode::ForceAll);
    value
        .serialize(&mut serializer)
        .expect("stored types are plain data, and memory takes any number of bytes");
}

/// Either collects the bytes or only counts them. With one writer type for both, each stored type's
/// serializer is compiled only once.
enum Sink<'a> {
    Bytes(&'a mut Vec<u8>),
    Length(&'a mut usize),
}

impl io::Write for Sink<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_all(bytes).map(|()| bytes.len())
    }

    fn write_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        match self {
            Self::Bytes(written) => written.extend_from_slice(bytes),
            Self::Length(len) => **len += bytes.len(),
        }
        Ok(())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::net::IpAddr;

    use proptest::collection::{btree_map, vec};
    use proptest::prelude::*;
    use serde::Deserialize;
    use serde::de::IgnoredAny;

    use super::*;

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    enum Old {
        Unit,
        Fields { id: u128, bytes: Vec<u8> },
    }

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    enum New {
        Added,
        Fields {
            #[serde(default, skip_serializing_if = "Option::is_none")]
            first: Option<BTreeMap<u8, [u8; 12]>>,
            id: u128,
            bytes: Vec<u8>,
        },
        Unit,
    }

    #[test]
    fn a_version_with_more_fields_and_variants_reads_and_writes_the_same_bytes() {
        let (id, bytes) = (u128::MAX - 1, vec![0, 200, 7]);
        let old = encode(&Old::Fields {
            id,
            bytes: bytes.clone(),
        });
        let new = New::Fields {
            first: None,
            id,
            bytes,
        };
        assert_eq!(decode::<New>(&old).as_ref(), Ok(&new));
        assert_eq!(encode(&new), old);
        assert_eq!(decode(&encode(&Old::Unit)), Ok(New::Unit));
        assert!(decode::<Old>(&encode(&New::Added)).is_err());
        assert_eq!(encoded_len(&new), old.len());
    }

    #[test]
    fn secrets_are_stored_as_they_are_and_not_number_by_number() {
        let bytes: Vec<u8> = (0..=255).collect();
        let encoded = encode(&Old::Fields {
            id: 1,
            bytes: bytes.clone(),
        });
        assert!(encoded.windows(256).any(|part| part == bytes));
    }

    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    struct Empty;

    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    enum Shape {
        Unit,
        Empty(Empty, ()),
        Numbers(u64, i64, u128, bool),
        Bytes(Vec<u8>, [u8; 4], Vec<Option<u8>>, Vec<bool>),
        Fields {
            text: Option<String>,
            address: IpAddr,
        },
        List(Vec<Shape>),
        Map(BTreeMap<u16, Shape>),
    }

    fn shapes() -> impl Strategy<Value = Shape> {
        let numbers = (any::<(u64, i64, u128, bool)>(), 0..64_u32);
        let leaf = prop_oneof![
            Just(Shape::Unit),
            Just(Shape::Empty(Empty, ())),
            numbers.prop_map(|((a, b, c, d), by)| Shape::Numbers(a >> by, b >> by, c, d)),
            (
                vec(any::<u8>(), 0..300),
                any::<([u8; 4], Vec<Option<u8>>, Vec<bool>)>()
            )
                .prop_map(|(a, (b, c, d))| Shape::Bytes(a, b, c, d)),
            any::<(Option<String>, IpAddr)>()
                .prop_map(|(text, address)| Shape::Fields { text, address }),
        ];
        leaf.prop_recursive(2, 30, 20, |inner| {
            prop_oneof![
                vec(inner.clone(), 0..20).prop_map(Shape::List),
                btree_map(any::<u16>(), inner, 0..20).prop_map(Shape::Map),
            ]
        })
    }

    proptest! {
        #[test]
        fn every_shape_is_read_back_unless_it_is_truncated(shape in shapes(), at: usize) {
            let bytes = encode(&shape);
            prop_assert_eq!(decode(&bytes), Ok(shape));
            prop_assert!(decode::<IgnoredAny>(&bytes).is_ok());
            let at = at % bytes.len();
            prop_assert!(decode::<Shape>(&bytes[..at]).is_err());
        }
    }

    #[test]
    fn lengths_of_two_and_four_bytes_are_read() {
        for len in [300, 70_000] {
            let map: BTreeMap<usize, ()> = (0..len).map(|n| (n, ())).collect();
            let value = ("a".repeat(len), vec![200_u8; len], vec![1_u16; len], map);
            assert!(decode(&encode(&value)) == Ok(value));
        }
    }

    #[test]
    fn deep_nesting_is_refused() {
        let error = decode::<IgnoredAny>(&vec![0x91; 100_000]).unwrap_err();
        assert!(error.to_string().contains("nesting"));
    }

    #[test]
    fn an_error_repeats_no_value() {
        let error = decode::<u8>(&encode(&"hunter2")).unwrap_err();
        assert_eq!(
            error.to_string(),
            "cannot be read: wrong msgpack marker FixStr(7)"
        );

        let error = decode::<Vec<u16>>(&encode(&"a, expected hunter2")).unwrap_err();
        assert_eq!(error.to_string(), "cannot be read: expected a sequence");
    }
}
