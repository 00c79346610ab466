//! IP networks as the allow lists of proxy users name them: `ADDRESS/BITS`, without host bits.

use ipnet::IpNet;
use std::net::IpAddr;

/// All networks that contain an address, the largest first.
pub(crate) fn around(address: &str) -> Vec<String> {
    match address.parse::<IpAddr>() {
        Ok(ip) => (0..)
            .map_while(|bits| IpNet::new(ip.to_canonical(), bits).ok())
            .map(|network| network.trunc().to_string())
            .collect(),
        Err(_) => vec![address.to_owned()],
    }
}

/// The usual form of an address or network; `None` if the text is neither.
#[must_use]
pub fn parse_network(text: &str) -> Option<String> {
    let host = || Some(IpNet::from(text.parse::<IpAddr>().ok()?.to_canonical()));
    Some(text.parse().ok().or_else(host)?.trunc().to_string())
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
