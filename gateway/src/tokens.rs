//! Hadoop's two kinds of tokens. A delegation token authenticates a client's calls. A block token carries the result of
//! a permission check to the gateway that serves the data.

use crate::proto::rpc::{BlockTokenIdentifier, Token};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use boomfs_client::Ino;
use boomfs_io::mac::MacKey;
use boomfs_wire::Credential;
use md5::{Digest, Md5};
use prost::Message;

pub(crate) const POOL: &str = "BP-boomfs-";

/// The lifetime of a block token, as in HDFS. Clients fetch a new one when it is refused.
const BLOCK_TOKEN_MS: u64 = 10 * 3600 * 1000;

/// The kinds of delegation tokens for `hdfs://`, `webhdfs://` and `swebhdfs://`. They differ only in this label.
pub(crate) const HDFS: &str = "HDFS_DELEGATION_TOKEN";
const WEBHDFS: &str = "WEBHDFS delegation";
const SWEBHDFS: &str = "SWEBHDFS delegation";
/// The bits of a token's ID that fit the sequence number of an identifier. The rest are in the ID of the master key.
const SEQUENCE_BITS: u32 = 31;

/// The kind of token and the `host:port` of a WebHDFS URL.
pub(crate) fn web_service(url: &str) -> (&'static str, &str) {
    match url.strip_prefix("https://") {
        Some(authority) => (SWEBHDFS, authority),
        None => (WEBHDFS, url.trim_start_matches("http://")),
    }
}

/// Appends a non-negative number in the variable-length format of Hadoop's `Writable`.
fn put_number(out: &mut Vec<u8>, number: u64) {
    let bytes = number.to_be_bytes();
    let significant = bytes.iter().skip_while(|byte| **byte == 0);
    match u8::try_from(number) {
        Ok(small @ ..128) => out.push(small),
        _ => {
            out.push(0x90 - significant.clone().count() as u8);
            out.extend(significant);
        }
    }
}

fn take_number(input: &mut &[u8]) -> Option<u64> {
    match *input.split_off_first()? {
        small @ ..128 => Some(small.into()),
        first @ 0x88..0x90 => {
            let bytes = input.split_off(..usize::from(0x90 - first))?;
            Some(
                bytes
                    .iter()
                    .fold(0, |number, byte| number << 8 | u64::from(*byte)),
            )
        }
        _ => None,
    }
}

fn put_text(out: &mut Vec<u8>, text: &[u8]) {
    put_number(out, text.len() as u64);
    out.extend(text);
}

fn take_text<'a>(input: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = usize::try_from(take_number(input)?).ok()?;
    input.split_off(..length)
}

/// The identifier of a token that an administrator has issued. Clients parse it, so it has Hadoop's layout. The
/// credential's ID does not fit the 32-bit sequence number, and takes the place of the renewer.
pub(crate) fn identifier(credential: &Credential) -> Vec<u8> {
    let mut out = vec![0];
    put_text(&mut out, credential.account.name.as_bytes());
    put_text(&mut out, credential.id.to_string().as_bytes());
    // No real user and no issue date; the expiry; no sequence number and no master key.
    for number in [0, 0, credential.until_ns.unsigned_abs() / 1_000_000, 0, 0] {
        put_number(&mut out, number);
    }
    out
}

/// The identifier of a token that a client has requested. Schedulers read its renewer and its dates.
pub(crate) fn requested_identifier(
    credential: &Credential,
    renewer: &str,
    real_user: &str,
    now_ms: u64,
) -> Vec<u8> {
    let mut out = vec![0];
    for text in [&credential.account.name, renewer, real_user] {
        put_text(&mut out, text.as_bytes());
    }
    let (high, low) = (
        credential.id >> SEQUENCE_BITS,
        credential.id % (1 << SEQUENCE_BITS),
    );
    for number in [
        now_ms,
        credential.until_ns.unsigned_abs() / 1_000_000,
        low,
        high,
    ] {
        put_number(&mut out, number);
    }
    out
}

/// The credential ID in either kind of identifier. Its other fields are not trusted.
pub(crate) fn credential_id(identifier: &[u8]) -> Option<u64> {
    let input = &mut identifier.strip_prefix(&[0])?;
    let [_owner, renewer, _real_user] = [take_text(input)?, take_text(input)?, take_text(input)?];
    let [_issued, _limit, low, high] = [(); 4].map(|()| take_number(input));
    match high?.checked_mul(1 << SEQUENCE_BITS)?.checked_add(low?)? {
        0 => str::from_utf8(renewer).ok()?.parse().ok(),
        id => Some(id),
    }
}

pub(crate) fn has_password(token: &Token, credential: &Credential) -> bool {
    // Comparing hashes reveals nothing about the expected value through timing.
    let secrets = credential.secrets.as_ref();
    secrets.is_some_and(|secrets| Md5::digest(secrets.password) == Md5::digest(&token.password))
}

fn put_token(out: &mut Vec<u8>, token: &Token) {
    for text in [
        &token.identifier,
        &token.password,
        token.kind.as_bytes(),
        token.service.as_bytes(),
    ] {
        put_text(out, text);
    }
}

/// A token as WebHDFS sends it.
pub(crate) fn to_url_string(token: &Token) -> String {
    let mut out = Vec::new();
    put_token(&mut out, token);
    URL_SAFE_NO_PAD.encode(out)
}

/// The identifier and password in [`to_url_string`].
pub(crate) fn from_url_string(text: &str) -> Option<Token> {
    let bytes = URL_SAFE_NO_PAD
        .decode(text.trim().trim_end_matches('='))
        .ok()?;
    let input = &mut bytes.as_slice();
    Some(Token {
        identifier: take_text(input)?.to_vec(),
        password: take_text(input)?.to_vec(),
        ..Token::default()
    })
}

/// The contents of a Hadoop token file.
pub(crate) fn token_file(tokens: &[Token]) -> Vec<u8> {
    let mut out = b"HDTS\0".to_vec();
    put_number(&mut out, tokens.len() as u64);
    for token in tokens {
        put_text(&mut out, token.service.as_bytes());
        put_token(&mut out, token);
    }
    // No secret keys.
    put_number(&mut out, 0);
    out
}

/// The pool ID of a file's blocks (`block.rs`).
pub(crate) fn pool(ino: Ino) -> String {
    format!("{POOL}{ino}")
}

fn block_key(credential: &Credential) -> Option<MacKey> {
    Some(MacKey::new(&credential.secrets.as_ref()?.block_key))
}

/// A token to read a file, or with `epoch` to write it under that epoch. Empty without a credential.
pub(crate) fn block_token(
    credential: Option<&Credential>,
    ino: Ino,
    epoch: Option<u64>,
    now_ms: u64,
) -> Token {
    let Some((credential, key)) = credential.zip(credential.and_then(block_key)) else {
        return Token::default();
    };
    let identifier = BlockTokenIdentifier {
        expiry_ms: now_ms + BLOCK_TOKEN_MS,
        user: credential.id.to_string(),
        pool: pool(ino),
        epoch,
    };
    let identifier = identifier.encode_to_vec();
    Token {
        password: key.seal(&identifier).to_vec(),
        identifier,
        kind: "HDFS_BLOCK_TOKEN".to_owned(),
        service: String::new(),
    }
}

/// The ID of the credential under which a block token claims to allow this access. [`is_genuine`] must follow.
pub(crate) fn claimed_credential(
    token: &Token,
    ino: Ino,
    epoch: Option<u64>,
    now_ms: u64,
) -> Option<u64> {
    let claim = BlockTokenIdentifier::decode(token.identifier.as_slice()).ok()?;
    let allows = claim.pool == pool(ino) && claim.epoch == epoch && now_ms < claim.expiry_ms;
    claim.user.parse().ok().filter(|_| allows)
}

pub(crate) fn is_genuine(token: &Token, credential: &Credential) -> bool {
    let seal = token.password.as_slice().try_into().ok();
    let key_and_seal = block_key(credential).zip(seal);
    key_and_seal.is_some_and(|(key, seal)| key.has_sealed(&token.identifier, seal))
}

#[cfg(test)]
mod tests {
    use super::*;
    use boomfs_wire::{Account, Caller, CredentialSecrets};

    fn credential(id: u64) -> Credential {
        Credential {
            id,
            account: Account {
                name: "n".repeat(200),
                identity: Caller::default(),
            },
            until_ns: i64::MAX,
            secrets: Some(CredentialSecrets {
                password: [1; 32],
                block_key: [id as u8; 32],
            }),
        }
    }

    #[test]
    fn numbers_have_the_writable_encoding() {
        for (number, bytes) in [
            (127, &[0x7f][..]),
            (128, &[0x8f, 0x80]),
            (256, &[0x8e, 1, 0]),
        ] {
            let mut out = Vec::new();
            put_number(&mut out, number);
            assert_eq!(out, bytes);
            assert_eq!(take_number(&mut out.as_slice()), Some(number));
        }
    }

    #[test]
    fn an_identifier_names_its_credential() {
        let identifier = identifier(&credential(1 << 40));
        assert_eq!(credential_id(&identifier), Some(1 << 40));
        assert_eq!(credential_id(&identifier[..205]), None);
        for id in [1, 1 << 31, (1 << 40) + 5] {
            let requested = requested_identifier(&credential(id), "77", "", 9);
            assert_eq!(credential_id(&requested), Some(id));
        }
    }

    #[test]
    fn a_block_token_allows_one_kind_of_access_to_one_file() {
        let (own, file) = (credential(7), Ino(20));
        let mut token = block_token(Some(&own), file, Some(5), 0);
        assert_eq!(claimed_credential(&token, file, Some(5), 1), Some(7));
        assert_eq!(claimed_credential(&token, Ino(21), Some(5), 1), None);
        assert_eq!(claimed_credential(&token, file, Some(6), 1), None);
        assert_eq!(claimed_credential(&token, file, None, 1), None);
        assert_eq!(
            claimed_credential(&token, file, Some(5), BLOCK_TOKEN_MS),
            None
        );
        assert!(is_genuine(&token, &own) && !is_genuine(&token, &credential(8)));
        token.identifier = block_token(Some(&own), Ino(21), Some(5), 0).identifier;
        assert!(!is_genuine(&token, &own));
    }
}
