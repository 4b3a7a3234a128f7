//! Decides which IP addresses an issuer may have. Protects against token endpoints inside the
//! network (server-side request forgery).

use std::net::IpAddr;

use evermint_core::network::{IpNetwork, SpecialAddress};

/// Addresses that are allowed in addition to public ones.
#[derive(Clone, Debug, Default)]
pub(crate) struct AddressRules {
    pub(crate) loopback: bool,
    pub(crate) networks: Vec<IpNetwork>,
}

impl AddressRules {
    /// Rejects an address that is neither public nor allowed.
    pub(crate) fn check(&self, ip: IpAddr) -> Result<(), RefusedKind> {
        let ip = ip.to_canonical();
        if self.networks.iter().any(|n| n.contains(ip)) || (self.loopback && ip.is_loopback()) {
            return Ok(());
        }
        SpecialAddress::classify(ip).map_or(Ok(()), |kind| Err(RefusedKind::Special(kind)))
    }
}

/// The kind of an address that is refused. It is displayed as an adjective, such as "private".
#[derive(Clone, Copy, Debug, PartialEq, Eq, derive_more::Display)]
pub enum RefusedKind {
    /// The address is not public.
    #[display("{}", <&str>::from(*_0))]
    Special(SpecialAddress),
    /// The name `localhost` resolves to an address of another host.
    #[display("foreign")]
    ForeignLocalhost,
}

impl RefusedKind {
    /// The setting that allows addresses of this kind.
    pub(crate) fn setting(self) -> &'static str {
        match self {
            Self::Special(SpecialAddress::Loopback) => "issuers.allow_loopback",
            Self::Special(_) | Self::ForeignLocalhost => "issuers.allow_networks",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(rules: &AddressRules, ip: &str) -> Result<(), RefusedKind> {
        rules.check(ip.parse().unwrap())
    }

    #[test]
    fn addresses_that_are_not_public_are_refused() {
        let rules = AddressRules::default();
        for (ip, word) in [
            ("0.0.0.0", "unspecified"),
            ("0.1.2.3", "unspecified"),
            ("10.1.2.3", "private"),
            ("172.16.0.1", "private"),
            ("172.31.255.255", "private"),
            ("192.168.0.1", "private"),
            ("100.64.0.1", "shared"),
            ("100.100.100.200", "metadata"),
            ("127.0.0.1", "loopback"),
            ("127.255.0.9", "loopback"),
            ("169.254.169.254", "metadata"),
            ("168.63.129.16", "metadata"),
            ("192.0.0.192", "metadata"),
            ("192.0.2.1", "documentation"),
            ("198.18.0.1", "benchmarking"),
            ("198.19.255.1", "benchmarking"),
            ("224.0.0.1", "multicast"),
            ("255.255.255.255", "reserved"),
            ("::", "unspecified"),
            ("::1", "loopback"),
            ("::ffff:127.0.0.1", "loopback"),
            ("::ffff:10.0.0.1", "private"),
            ("::ffff:169.254.169.254", "metadata"),
            ("::127.0.0.1", "reserved"),
            ("::10.0.0.1", "reserved"),
            ("::ffff:0:10.0.0.1", "reserved"),
            ("::ffff:100.64.0.1", "shared"),
            ("64:ff9b::7f00:1", "loopback"),
            ("64:ff9b::a9fe:a9fe", "metadata"),
            ("2002:a9fe:a9fe::1", "metadata"),
            ("2002:c0a8:1::", "private"),
            ("64:ff9b::a00:1", "private"),
            ("64:ff9b:1::1", "unspecified"),
            ("2002:7f00:1::", "loopback"),
            ("2001::1", "reserved"),
            ("2001:db8::1", "documentation"),
            ("3fff::1", "documentation"),
            ("fd00:ec2::254", "metadata"),
            ("fc00::1", "private"),
            ("fe80::1", "link-local"),
            ("fec0::1", "reserved"),
            ("ff02::1", "multicast"),
            ("100::1", "reserved"),
            ("5f00::1", "reserved"),
        ] {
            let kind = check(&rules, ip).expect_err(ip).to_string();
            assert!(kind.contains(word), "{ip}: {kind}");
        }
    }

    #[test]
    fn public_addresses_are_reached() {
        for ip in [
            "8.8.8.8",
            "172.15.0.1",
            "172.32.0.1",
            "100.63.0.1",
            "100.128.0.1",
            "192.1.0.1",
            "2606:4700::1111",
            "2001:4860:4860::8888",
            "64:ff9b::808:808",
            "2002:808:808::1",
            "::ffff:8.8.8.8",
        ] {
            assert_eq!(check(&AddressRules::default(), ip), Ok(()), "{ip}");
        }
    }

    #[test]
    fn only_allowed_addresses_are_reached() {
        let loopback = AddressRules {
            loopback: true,
            networks: vec![],
        };
        for ip in ["127.0.0.1", "::1", "::ffff:127.0.0.1"] {
            assert_eq!(check(&loopback, ip), Ok(()), "{ip}");
        }
        assert!(check(&loopback, "10.0.0.1").is_err());
        let network = AddressRules {
            loopback: false,
            networks: vec!["10.20.0.0/16".parse().unwrap(), "fd00::/8".parse().unwrap()],
        };
        assert_eq!(check(&network, "10.20.255.1"), Ok(()));
        assert_eq!(check(&network, "::ffff:10.20.0.1"), Ok(()));
        assert_eq!(check(&network, "fd12::1"), Ok(()));
        for ip in ["10.21.0.1", "127.0.0.1", "fc00::1", "169.254.169.254"] {
            assert!(check(&network, ip).is_err(), "{ip}");
        }
    }

    #[test]
    fn a_network_of_everything_contains_everything_of_its_family() {
        let all: IpNetwork = "0.0.0.0/0".parse().unwrap();
        assert!(all.contains("1.2.3.4".parse().unwrap()));
        assert!(!all.contains("::1".parse().unwrap()));
        let one: IpNetwork = "1.2.3.4/32".parse().unwrap();
        assert!(one.contains("1.2.3.4".parse().unwrap()));
        assert!(!one.contains("1.2.3.5".parse().unwrap()));
    }
}
