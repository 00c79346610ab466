//! Addresses of the form `host:port`. Host names are not resolved here, because the result varies by machine and time.

use std::net::IpAddr;

/// The host, without the brackets of an IPv6 address, and the port if there is one.
#[must_use]
pub fn split(addr: &str) -> (&str, Option<&str>) {
    let is_bare = addr.ends_with(']') || addr.parse::<IpAddr>().is_ok();
    let (host, port) = match addr.rsplit_once(':') {
        Some((host, port)) if !is_bare => (host, Some(port)),
        _ => (addr, None),
    };
    (host.trim_matches(['[', ']']), port)
}

/// The inverse of [`split`].
#[must_use]
pub fn join(host: &str, port: &str) -> String {
    if host.contains(':') {
        format!("[{host}]:{port}")
    } else {
        format!("{host}:{port}")
    }
}

/// The address that a server gives to its peers, if it was configured to listen on `listen` and its socket is bound to
/// `bound`. A port that is missing or 0 stands for the bound port.
#[must_use]
pub fn advertised(listen: &str, advertise: Option<&str>, bound: &str) -> String {
    let (host, port) = split(advertise.unwrap_or(listen));
    if advertise.is_none() && host.parse::<IpAddr>().is_ok() {
        return bound.to_owned();
    }
    let port = port.filter(|port| port.parse() != Ok(0_u16));
    join(host, port.or(split(bound).1).unwrap_or("0"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_kept_and_ports_are_filled_in() {
        for (listen, advertise, expected) in [
            ("dn1:0", None, "dn1:7"),
            ("dn1:7", None, "dn1:7"),
            ("127.0.1.1:0", None, "127.0.1.1:7"),
            ("0.0.0.0:0", Some("dn1"), "dn1:7"),
            ("0.0.0.0:0", Some("dn1:0"), "dn1:7"),
            ("dn1:7", Some("nat:9"), "nat:9"),
            ("[::]:0", Some("fd00::1"), "[fd00::1]:7"),
            ("[::]:0", Some("[fd00::1]"), "[fd00::1]:7"),
            ("[::]:0", Some("[fd00::1]:9"), "[fd00::1]:9"),
        ] {
            assert_eq!(advertised(listen, advertise, "127.0.1.1:7"), expected);
        }
    }
}
