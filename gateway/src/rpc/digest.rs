//! SASL DIGEST-MD5 (RFC 2831), without integrity or privacy.

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use md5::{Digest, Md5};
use std::collections::BTreeMap;

/// The realm and the server name.
pub(crate) const REALM: &str = "default";

pub(crate) fn challenge(nonce: &str) -> String {
    format!("realm=\"{REALM}\",nonce=\"{nonce}\",qop=\"auth\",charset=utf-8,algorithm=md5-sess")
}

/// Parses `key=value,key="value"`. Hadoop's values are Base64 or plain words, so there are no escapes or commas.
pub(crate) fn fields(message: &str) -> BTreeMap<&str, &str> {
    let pairs = message.split(',').filter_map(|pair| pair.split_once('='));
    pairs
        .map(|(key, value)| (key.trim(), value.trim().trim_matches('"')))
        .collect()
}

pub(crate) fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// The values that both sides hash.
pub(crate) struct Exchange<'a> {
    pub user: &'a str,
    pub realm: &'a str,
    pub password: &'a str,
    pub nonce: &'a str,
    pub client_nonce: &'a str,
    pub uri: &'a str,
}

impl Exchange<'_> {
    fn proof(&self, method: &str) -> String {
        let Exchange {
            user,
            realm,
            password,
            nonce,
            client_nonce,
            uri,
        } = self;
        let secret = Md5::digest(format!("{user}:{realm}:{password}"));
        let a1 = Md5::new_with_prefix(secret).chain_update(format!(":{nonce}:{client_nonce}"));
        let (a1, a2) = (
            hex(&a1.finalize()),
            hex(&Md5::digest(format!("{method}:{uri}"))),
        );
        hex(&Md5::digest(format!(
            "{a1}:{nonce}:00000001:{client_nonce}:auth:{a2}"
        )))
    }

    pub(crate) fn client_proof(&self) -> String {
        self.proof("AUTHENTICATE")
    }

    pub(crate) fn server_proof(&self) -> String {
        self.proof("")
    }
}

/// Hadoop uses a token's identifier and password in Base64 as the user name and password.
pub(crate) fn encode(bytes: &[u8]) -> String {
    BASE64.encode(bytes)
}

pub(crate) fn decode(text: &str) -> Option<Vec<u8>> {
    BASE64.decode(text).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_may_be_quoted_and_contain_padding() {
        let parsed = fields("username=\"AAE=\", nc=00000001,junk");
        assert_eq!(
            Vec::from_iter(parsed),
            [("nc", "00000001"), ("username", "AAE=")]
        );
    }
}
