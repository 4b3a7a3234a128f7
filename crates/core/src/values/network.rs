//! IP networks, for rules about addresses.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::str::FromStr;

use derive_more::Display;
use ipnet::IpNet;
use serde::{Deserialize, Serialize};

/// An IP network in CIDR form, such as `10.0.0.0/8` or `fd00:1::/32`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, Display)]
#[serde(try_from = "String", into = "String")]
pub struct IpNetwork(IpNet);

/// The text is not an IP network.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "{0:?} is not a network in CIDR notation, such as 10.20.0.0/16 or fd00:1::/32, without host bits"
)]
pub struct NotANetwork(String);

impl IpNetwork {
    /// Whether `ip` is in it.
    pub fn contains(&self, ip: IpAddr) -> bool {
        self.0.contains(&ip)
    }
}

impl FromStr for IpNetwork {
    type Err = NotANetwork;
    fn from_str(text: &str) -> Result<Self, NotANetwork> {
        // The parser of `ipnet` accepts leading zeros in an address, which other programs read as
        // octal.
        let parsed = text
            .split_once('/')
            .and_then(|(base, prefix)| IpNet::new(base.parse().ok()?, prefix.parse().ok()?).ok());
        let parsed = parsed.filter(|net| net.addr() == net.network()).map(Self);
        parsed.ok_or_else(|| NotANetwork(text.to_owned()))
    }
}

crate::string_conversions!(IpNetwork);

/// Whether the host of a URL is this machine.
pub fn is_loopback(host: &str) -> bool {
    let host = host.trim_start_matches('[').trim_end_matches(']');
    let address = host.parse::<IpAddr>();
    host.eq_ignore_ascii_case("localhost")
        || address.is_ok_and(|ip| ip.to_canonical().is_loopback())
}

/// The kinds of addresses that are not public. The minter and the agent both guard against SSRF
/// with this table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::IntoStaticStr)]
#[strum(serialize_all = "lowercase")]
#[allow(missing_docs, reason = "the names are those of the IANA registries")]
pub enum SpecialAddress {
    Unspecified,
    Loopback,
    #[strum(serialize = "link-local (cloud metadata)")]
    LinkLocal,
    /// A cloud's metadata service outside of the link-local ranges.
    #[strum(serialize = "cloud metadata")]
    Metadata,
    Private,
    #[strum(serialize = "shared (carrier-grade NAT)")]
    Shared,
    Documentation,
    Benchmarking,
    Multicast,
    #[strum(serialize = "reserved (Teredo and others)")]
    ProtocolAssignment,
    Reserved,
}

impl SpecialAddress {
    /// Classifies an address; `None` if it is public. An IPv4 address inside an IPv6 address counts
    /// as itself.
    pub fn classify(ip: IpAddr) -> Option<Self> {
        match ip.to_canonical() {
            IpAddr::V4(ip) => Self::from_v4(ip),
            IpAddr::V6(ip) => Self::from_v6(ip),
        }
    }

    /// Follows the [IANA registry](https://www.iana.org/assignments/iana-ipv4-special-registry).
    fn from_v4(ip: Ipv4Addr) -> Option<Self> {
        Some(match ip.octets() {
            // Azure, Alibaba and Oracle.
            [168, 63, 129, 16] | [100, 100, 100, 200] | [192, 0, 0, 192] => Self::Metadata,
            [0, ..] => Self::Unspecified,
            [10, ..] | [172, 16..32, ..] | [192, 168, ..] => Self::Private,
            [100, 64..128, ..] => Self::Shared,
            [127, ..] => Self::Loopback,
            [169, 254, ..] => Self::LinkLocal,
            [192, 0, 2, _] | [198, 51, 100, _] | [203, 0, 113, _] => Self::Documentation,
            [198, 18 | 19, ..] => Self::Benchmarking,
            [224..=239, ..] => Self::Multicast,
            [192, 0, 0, _] | [192, 88, 99, _] | [240..=255, ..] => Self::Reserved,
            _ => return None,
        })
    }

    /// Follows the [IANA registry](https://www.iana.org/assignments/iana-ipv6-special-registry).
    fn from_v6(ip: Ipv6Addr) -> Option<Self> {
        let embedded = |high: u16, low: u16| {
            Self::from_v4(Ipv4Addr::from_bits(u32::from(high) << 16 | u32::from(low)))
        };

        Some(match ip.segments() {
            // AWS and Google.
            [0xfd00, 0xec2, 0, 0, 0, 0, 0, 0x23 | 0x254] | [0xfd20, 0xce, 0, 0, 0, 0, 0, 0x254] => {
                Self::Metadata
            }
            [0, 0, 0, 0, 0, 0, 0, 0] => Self::Unspecified,
            [0, 0, 0, 0, 0, 0, 0, 1] => Self::Loopback,
            // NAT64 (RFC 6052) and 6to4 (RFC 3056).
            [0x64, 0xff9b, 0, 0, 0, 0, high, low] | [0x2002, high, low, ..] => {
                return embedded(high, low);
            }
            // A network's own NAT64 prefix (RFC 8215), in which the IPv4 address may be elsewhere.
            [0x64, 0xff9b, .., high, low] => {
                embedded(high, low).unwrap_or(Self::ProtocolAssignment)
            }
            [0x2001, ..0x200, ..] => Self::ProtocolAssignment,
            [0x2001, 0xdb8, ..] | [0x3fff, ..0x1000, ..] => Self::Documentation,
            [0xfc00..=0xfdff, ..] => Self::Private,
            [0xfe80..=0xfebf, ..] => Self::LinkLocal,
            [0xff00..=0xffff, ..] => Self::Multicast,
            [0x2000..=0x3fff, ..] => return None,
            _ => Self::Reserved,
        })
    }
}
