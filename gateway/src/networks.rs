//! IP networks as the allow lists of proxy users name them: `ADDRESS/BITS`, without host bits.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

fn prefix(address: IpAddr, bits: u32) -> Option<String> {
    let base: IpAddr = match address {
        IpAddr::V4(v4) => {
            Ipv4Addr::from(v4.to_bits() & u32::MAX.unbounded_shl(32_u32.checked_sub(bits)?)).into()
        }
        IpAddr::V6(v6) => {
            Ipv6Addr::from(v6.to_bits() & u128::MAX.unbounded_shl(128_u32.checked_sub(bits)?))
                .into()
        }
    };
    Some(format!("{base}/{bits}"))
}

/// All networks that contain an address, the largest first.
pub(crate) fn around(address: &str) -> Vec<String> {
    match address.parse::<IpAddr>() {
        Ok(ip) => (0..)
            .map_while(|bits| prefix(ip.to_canonical(), bits))
            .collect(),
        Err(_) => vec![address.to_owned()],
    }
}

/// The usual form of an address or network; `None` if the text is neither.
#[must_use]
pub fn parse_network(text: &str) -> Option<String> {
    match text.split_once('/') {
        Some((address, bits)) => prefix(address.parse().ok()?, bits.parse().ok()?),
        None => text.parse::<IpAddr>().ok().and_then(|_| around(text).pop()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_is_in_exactly_the_networks_that_contain_it() {
        let contains =
            |network, address| around(address).contains(&parse_network(network).unwrap());
        assert!(contains("10.1.2.3/16", "10.1.200.7") && contains("0.0.0.0/0", "::ffff:10.0.0.1"));
        assert!(contains("10.0.0.1", "10.0.0.1") && contains("fd00::/8", "fd12::1"));
        assert!(!contains("10.1.0.0/16", "10.2.0.1") && !contains("10.0.0.1", "10.0.0.2"));
        assert_eq!(
            ["10.0.0.0/33", "host", "10.0.0.0/"].map(parse_network),
            [None, None, None]
        );
    }
}
