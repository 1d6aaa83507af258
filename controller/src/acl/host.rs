//! The host field of an ACL: `*`, an address, or a CIDR range (KIP-1276).

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use super::WILDCARD;

/// A parsed host field.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum HostPattern {
    Any,
    Address(IpAddr),
    /// An address and the number of leading bits that must be equal.
    Range(IpAddr, u32),
    /// Text that equals no client's address, such as a host name.
    Never,
}

/// An address as Java's `getHostAddress` spells it: `::1` is `0:0:0:0:0:0:0:1`. Kafka before 4.4.1
/// matches no other spelling in an ACL.
#[must_use]
pub fn host_text(address: IpAddr) -> String {
    match address.to_canonical() {
        IpAddr::V4(address) => address.to_string(),
        IpAddr::V6(address) => address.segments().map(|group| format!("{group:x}")).join(":"),
    }
}

/// Whether the host field of an ACL can match a client's address.
#[must_use]
pub fn can_match_host(host: &str) -> bool {
    HostPattern::parse(host) != HostPattern::Never
}

/// The address that a text spells, as Java reads it. `None` for a range or a host name.
#[must_use]
pub fn host_address(host: &str) -> Option<IpAddr> {
    let address = if host.contains(':') {
        address_v6(host).map(IpAddr::V6)
    } else {
        address_v4(host).map(IpAddr::V4)
    };
    address.map(|address| address.to_canonical())
}

impl HostPattern {
    pub(crate) fn parse(host: &str) -> Self {
        if host == WILDCARD {
            return Self::Any;
        }
        if host.contains('/') {
            return Self::range(host).unwrap_or(Self::Never);
        }
        host_address(host).map_or(Self::Never, Self::Address)
    }

    /// Parses CIDR notation. The error is the reason that Kafka gives.
    pub(crate) fn range(text: &str) -> Result<Self, String> {
        let (address, bits) = text.split_once('/').ok_or_else(|| unparsed(text))?;
        if text.contains(':') {
            range_v6(text, address, bits)
        } else {
            range_v4(text, address, bits)
        }
    }

    /// The first address that matches, and the first one after those that match.
    pub(crate) fn bounds(self) -> Option<[IpAddr; 2]> {
        let (network, bits) = match self {
            Self::Any | Self::Never => return None,
            Self::Address(address) => (address, u32::MAX),
            Self::Range(network, bits) => (network, bits),
        };
        Some(match network {
            IpAddr::V4(network) => {
                let (network, rest) = (network.to_bits(), u32::MAX.checked_shr(bits).unwrap_or(0));
                let bounds = [network & !rest, (network | rest).saturating_add(1)];
                // No client has the unspecified address.
                bounds.map(|it| Ipv4Addr::from_bits(it.max(1)).into())
            }
            IpAddr::V6(network) => {
                let (network, rest) = (network.to_bits(), u128::MAX.checked_shr(bits).unwrap_or(0));
                let bounds = [network & !rest, (network | rest).saturating_add(1)];
                bounds.map(|it| Ipv6Addr::from_bits(it).into())
            }
        })
    }

    pub(crate) fn matches(self, client: IpAddr) -> bool {
        match (self, client.to_canonical()) {
            (Self::Any, _) => true,
            (Self::Address(address), client) => address == client,
            (Self::Range(IpAddr::V4(network), bits), IpAddr::V4(client)) => {
                !client.is_unspecified()
                    && (network.to_bits() ^ client.to_bits()).leading_zeros() >= bits
            }
            (Self::Range(IpAddr::V6(network), bits), IpAddr::V6(client)) => {
                (network.to_bits() ^ client.to_bits()).leading_zeros() >= bits
            }
            _ => false,
        }
    }
}

/// Java reads leading zeros as decimal; the standard library rejects them.
fn address_v4(text: &str) -> Option<Ipv4Addr> {
    let octet = |digits: &str| {
        digits.parse::<u8>().ok().filter(|_| digits.bytes().all(|byte| byte.is_ascii_digit()))
    };
    let octets: Vec<u8> = text.split('.').map(octet).collect::<Option<_>>()?;
    <[u8; 4]>::try_from(octets).ok().map(Ipv4Addr::from)
}

/// As in Java, a zone does not count, and each group may have any number of leading zeros.
fn address_v6(text: &str) -> Option<Ipv6Addr> {
    let is_zone = |zone: &str| {
        !zone.is_empty()
            && zone.bytes().all(|it| it.is_ascii_alphanumeric() || b"_.-".contains(&it))
    };
    if text.split_once('%').is_some_and(|(_, zone)| !is_zone(zone)) {
        return None;
    }
    let plain = |group: &str| {
        if group.contains('.') {
            return address_v4(group).map(|address| address.to_string());
        }
        let digits = group.trim_start_matches('0');
        Some(if digits.is_empty() && !group.is_empty() { "0" } else { digits }.to_owned())
    };
    let groups: Vec<String> = without_zone(text).split(':').map(plain).collect::<Option<_>>()?;
    groups.join(":").parse().ok()
}

fn unparsed(text: &str) -> String {
    format!("Could not parse [{text}]")
}

fn without_zone(address: &str) -> &str {
    address.split_once('%').map_or(address, |(address, _)| address)
}

/// Leading zeros are decimal here, as in Kafka; the standard library rejects them.
fn range_v4(text: &str, address: &str, bits: &str) -> Result<HostPattern, String> {
    let number = |digits: &str, longest: usize| {
        let valid = digits.len() <= longest && digits.bytes().all(|byte| byte.is_ascii_digit());
        digits.parse::<u32>().ok().filter(|_| valid)
    };
    let octets: Option<Vec<u32>> = address.splitn(5, '.').map(|octet| number(octet, 3)).collect();
    let (Some(octets @ [_, _, _, _]), Some(bits)) = (octets.as_deref(), number(bits, 2)) else {
        return Err(unparsed(text));
    };
    let mut limits = octets.iter().map(|&octet| (octet, 255)).chain([(bits, 32)]);
    if let Some((value, limit)) = limits.find(|(value, limit)| value > limit) {
        return Err(format!("Value [{value}] not in range [0,{limit}]"));
    }
    let network = octets.iter().fold(0, |network, octet| (network << 8) | octet);
    Ok(HostPattern::Range(Ipv4Addr::from_bits(network).into(), bits))
}

fn range_v6(text: &str, address: &str, bits: &str) -> Result<HostPattern, String> {
    let bits: i32 =
        bits.parse().map_err(|_| format!("{} - invalid prefix length", unparsed(text)))?;
    let Some(bits) = u32::try_from(bits).ok().filter(|bits| *bits <= 128) else {
        return Err(format!("{} - prefix length must be between 0 and 128", unparsed(text)));
    };
    let bare = address.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(address);
    let network: Ipv6Addr = without_zone(bare).parse().map_err(|_| unparsed(address))?;
    if network.to_ipv4_mapped().is_some() {
        return Err(format!("{} - not an IPv6 address", unparsed(address)));
    }
    Ok(HostPattern::Range(network.into(), bits))
}
