//! Verification of block access tokens ([`BlockToken`]), without a round trip to the NameNode that issued them.

use crate::errno::{EACCES, EINVAL, Res, fail};
use crate::mutex::lock;
use boomfs_io::mac::MacKey;
use boomfs_io::{PeerAuth, watch};
use boomfs_wire::{
    BLOCK_TOKEN_EXPIRED, BlockId, BlockToken, BlockTokenKeys, Failure, Generation, NodeId,
    ToDataNode, role,
};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Access {
    Read,
    Write,
}

/// The latest signing keys from one NameNode.
struct SigningKeys {
    keys: Vec<(u64, MacKey)>,
    until_ns: u64,
}

/// Signing keys and revocations received from the NameNodes.
pub(crate) struct Authorizer {
    /// Keys by NameNode address.
    received: Mutex<BTreeMap<String, SigningKeys>>,
    /// IDs of revoked certificates. Revocation is permanent.
    revoked: watch::Sender<Arc<BTreeSet<u64>>>,
}

impl Default for Authorizer {
    fn default() -> Authorizer {
        Authorizer {
            received: Mutex::default(),
            revoked: watch::Sender::new(Arc::default()),
        }
    }
}

/// The context of a request: peer, recipient and time.
pub(crate) struct RequestContext<'a> {
    pub met: &'a PeerAuth,
    /// This DataNode.
    pub me: NodeId,
    /// Monotonic clock, ns.
    pub now_ns: u64,
}

impl RequestContext<'_> {
    fn is(&self, role: &str) -> bool {
        self.met.badge().is_some_and(|peer| peer.role == role)
    }
}

fn refused(block: BlockId, why: &str) -> Failure {
    fail(EACCES, format!("block {block}: {why}"))
}

/// The IDs to check for revocation: the peer's certificate and, if different, the token holder's.
fn numbers_of(met: &PeerAuth, holder: Option<u64>) -> [Option<u64>; 2] {
    let principal = met.badge();
    let own = principal.map(|principal| match principal.role == role::DATANODE {
        // A DataNode is revoked by its nonce, which is its certificate ID without the lowest bit.
        true => principal.number >> 1,
        false => principal.number,
    });
    let other = holder.filter(|holder| principal.is_none_or(|peer| peer.number != *holder));
    [own, other]
}

fn is_among(revoked: &BTreeSet<u64>, numbers: [Option<u64>; 2]) -> bool {
    let mut numbers = numbers.iter().flatten();
    numbers.any(|number| revoked.contains(number))
}

impl Authorizer {
    /// Records revoked certificate IDs.
    pub(crate) fn revoke(&self, numbers: &[u64]) {
        self.revoked.change(|revoked| {
            let before = revoked.len();
            Arc::make_mut(revoked).extend(numbers);
            revoked.len() > before
        });
    }

    /// The IDs of the revoked certificates.
    pub(crate) fn revoked(&self) -> watch::Receiver<Arc<BTreeSet<u64>>> {
        self.revoked.subscribe()
    }

    /// Whether the peer's certificate or the token holder's has been revoked.
    pub(crate) fn is_revoked(&self, met: &PeerAuth, holder: Option<u64>) -> bool {
        is_among(&self.revoked.get(), numbers_of(met, holder))
    }

    /// Completes when [`Authorizer::is_revoked`] becomes true.
    pub(crate) async fn until_revoked(&self, met: &PeerAuth, holder: Option<u64>) {
        let numbers = numbers_of(met, holder);
        let mut revoked = self.revoked.subscribe();
        // Cannot fail: `self` owns the sender.
        let _ = revoked.wait_for(|now| is_among(now, numbers)).await;
    }

    /// Replaces a NameNode's signing keys.
    pub(crate) fn learn(&self, namenode: &str, received: &BlockTokenKeys, now_ns: u64) {
        let keys = received.keys.iter();
        let keys = keys.map(|(period, key)| (*period, MacKey::new(key)));
        let received = SigningKeys {
            keys: keys.collect(),
            until_ns: now_ns.saturating_add(received.life_ns),
        };
        let mut all = lock(&self.received);
        all.insert(namenode.to_owned(), received);
    }

    /// Authorizes a request. A cluster without certificates allows everything.
    ///
    /// # Errors
    /// The token is missing or invalid, or has expired ([`GRANT_EXPIRED`]).
    pub(crate) fn check(&self, visit: &RequestContext<'_>, message: &ToDataNode) -> Res<()> {
        if *visit.met == PeerAuth::Anybody {
            return Ok(());
        }
        let need = |block: &BlockId, generation, act, grant: &Option<BlockToken>| {
            self.check_token(visit, *block, generation, act, grant.as_ref())
        };
        match message {
            ToDataNode::Read {
                block,
                generation,
                grant,
                ..
            }
            | ToDataNode::CountHoles {
                block,
                generation,
                grant,
                ..
            }
            | ToDataNode::ReadChunks {
                block,
                generation,
                grant,
                ..
            }
            | ToDataNode::ReadUnverified {
                block,
                generation,
                grant,
                ..
            }
            | ToDataNode::ReadCoded {
                block,
                generation,
                grant,
                ..
            }
            | ToDataNode::Seek {
                block,
                generation,
                grant,
                ..
            }
            | ToDataNode::Clone {
                from: block,
                generation,
                grant,
                ..
            }
            | ToDataNode::Copy {
                from: block,
                generation,
                grant,
                ..
            } => need(block, *generation, Access::Read, grant),
            ToDataNode::Suspect { block, grant } => need(block, Generation(0), Access::Read, grant),
            ToDataNode::OpenPipeline {
                block,
                generation,
                grant,
                ..
            } => need(block, *generation, Access::Write, grant),
            // An empty request would be forwarded without any token being checked.
            ToDataNode::Store { blocks, .. } | ToDataNode::StoreCopies { blocks, .. }
                if blocks.is_empty() =>
            {
                Err(fail(
                    EINVAL,
                    "a Store request must contain at least one block",
                ))
            }
            ToDataNode::Store { blocks, .. } | ToDataNode::StoreCopies { blocks, .. } => blocks
                .iter()
                .try_for_each(|new| need(&new.block, new.generation, Access::Write, &new.grant)),
            ToDataNode::Scrub { .. } if !visit.is(role::ADMIN) => Err(fail(
                EACCES,
                "starting a scrub requires an admin certificate",
            )),
            ToDataNode::Recover { .. } if !visit.is(role::ADMIN) => Err(fail(
                EACCES,
                "recovering deleted replicas requires an admin certificate",
            )),
            ToDataNode::Probe { .. } if !visit.is(role::DATANODE) => Err(fail(
                EACCES,
                "measuring a link requires a DataNode's certificate",
            )),
            // Packets belong to a pipeline that was authorized at open, and syncing existing data is harmless.
            ToDataNode::Scrub { .. }
            | ToDataNode::Probe { .. }
            | ToDataNode::Recover { .. }
            | ToDataNode::Packet { .. }
            | ToDataNode::ClosePipeline
            | ToDataNode::Sync { .. } => Ok(()),
        }
    }

    /// Whether a request authenticates its sender with a valid token. Always true in a cluster without certificates.
    pub(crate) fn knows(&self, visit: &RequestContext<'_>, message: &ToDataNode) -> bool {
        let has_grant = match message {
            ToDataNode::Read { grant, .. }
            | ToDataNode::CountHoles { grant, .. }
            | ToDataNode::ReadChunks { grant, .. }
            | ToDataNode::ReadCoded { grant, .. }
            | ToDataNode::ReadUnverified { grant, .. }
            | ToDataNode::Seek { grant, .. }
            | ToDataNode::Copy { grant, .. }
            | ToDataNode::Clone { grant, .. }
            | ToDataNode::Suspect { grant, .. }
            | ToDataNode::OpenPipeline { grant, .. } => grant.is_some(),
            ToDataNode::Store { blocks, .. } | ToDataNode::StoreCopies { blocks, .. } => {
                blocks.iter().any(|new| new.grant.is_some())
            }
            ToDataNode::Scrub { .. }
            | ToDataNode::Recover { .. }
            | ToDataNode::Packet { .. }
            | ToDataNode::ClosePipeline
            | ToDataNode::Probe { .. }
            | ToDataNode::Sync { .. } => false,
        };
        (has_grant || *visit.met == PeerAuth::Anybody) && self.check(visit, message).is_ok()
    }

    fn check_token(
        &self,
        visit: &RequestContext<'_>,
        block: BlockId,
        generation: Generation,
        act: Access,
        grant: Option<&BlockToken>,
    ) -> Res<()> {
        let grant =
            grant.ok_or_else(|| refused(block, "the request must carry a block access token"))?;
        // DataNodes forward their clients' tokens, and a plaintext peer has no identity to compare.
        let principal = visit.met.badge();
        let is_holder = principal.is_none_or(|peer| peer.number == grant.holder);
        if !is_holder && !visit.is(role::DATANODE) {
            return Err(refused(
                block,
                "the block access token was issued to another certificate",
            ));
        }
        if self.is_revoked(visit.met, Some(grant.holder)) {
            return Err(refused(
                block,
                "the block access token was issued to a revoked certificate",
            ));
        }
        let covers = match act {
            Access::Read => generation <= grant.generation,
            Access::Write => grant.writes && generation == grant.generation,
        };
        if !covers {
            return Err(refused(
                block,
                "the block access token does not cover this operation or generation",
            ));
        }
        let seal = grant.seals.iter().find(|(node, _)| *node == visit.me);
        let (_, seal) = seal.ok_or_else(|| {
            refused(
                block,
                "the block access token is not valid for this DataNode",
            )
        })?;
        let all = lock(&self.received);
        let fresh = all
            .values()
            .filter(|received| received.until_ns > visit.now_ns);
        let mut keys = fresh
            .flat_map(|received| &received.keys)
            .filter(|(period, _)| *period == grant.period)
            .peekable();
        if keys.peek().is_none() {
            let why = format!(
                "block {block}: the block access token has expired; request a new one from the NameNode"
            );
            return Err(fail(BLOCK_TOKEN_EXPIRED, why));
        }
        let words = grant.words(block);
        match keys.any(|(_, key)| key.has_sealed(&words, seal)) {
            true => Ok(()),
            false => Err(refused(
                block,
                "the block access token has an invalid signature",
            )),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use boomfs_io::trust::Principal;
    use boomfs_wire::ClusterId;

    const BLOCK: BlockId = BlockId(7);
    const KEY: [u8; 32] = [3; 32];

    fn met(role: &str, number: u64) -> PeerAuth {
        let role = role.to_owned();
        PeerAuth::Known(Principal { role, number })
    }

    fn grant(writes: bool) -> BlockToken {
        let mut grant = BlockToken {
            holder: 11,
            period: 5,
            generation: Generation(3),
            writes,
            seals: Vec::new(),
        };
        let seal = MacKey::new(&KEY).seal(&grant.words(BLOCK));
        grant.seals = vec![(NodeId(2), seal)];
        grant
    }

    fn read(generation: u64, grant: Option<BlockToken>) -> ToDataNode {
        ToDataNode::Read {
            cluster: ClusterId(1),
            block: BLOCK,
            generation: Generation(generation),
            offset: 0,
            length: 1,
            grant,
        }
    }

    fn open(generation: u64, grant: Option<BlockToken>) -> ToDataNode {
        ToDataNode::OpenPipeline {
            cluster: ClusterId(1),
            block: BLOCK,
            generation: Generation(generation),
            existing: None,
            block_size: 4096,
            node: NodeId(2),
            rest: Vec::new(),
            copy: false,
            grant,
        }
    }

    /// Has received key 5 at time 1000, with a lifetime of 100.
    fn authorizer() -> Authorizer {
        let authorizer = Authorizer::default();
        let keys = BlockTokenKeys {
            keys: vec![(5, KEY)],
            life_ns: 100,
        };
        authorizer.learn("one", &keys, 1000);
        authorizer
    }

    /// T4.
    #[test]
    fn block_token_allows_only_its_access_until_it_expires() {
        let authorizer = authorizer();
        let check = |met: &PeerAuth, me, now_ns, message| {
            let me = NodeId(me);
            let checked = authorizer.check(&RequestContext { met, me, now_ns }, &message);
            checked.map_err(|failure| failure.errno)
        };
        let holder = met(role::MOUNT, 11);
        for (message, right) in [
            (read(3, Some(grant(false))), Ok(())),
            (read(2, Some(grant(true))), Ok(())),
            (read(4, Some(grant(true))), Err(EACCES)),
            (read(3, None), Err(EACCES)),
            (open(3, Some(grant(true))), Ok(())),
            (open(3, Some(grant(false))), Err(EACCES)),
            (open(2, Some(grant(true))), Err(EACCES)),
        ] {
            assert_eq!(
                check(&holder, 2, 1050, message.clone()),
                right,
                "{message:?}"
            );
        }
        // Changing any field invalidates the token.
        type Change = fn(&mut BlockToken);
        let changes: [Change; 5] = [
            |grant| grant.writes = true,
            |grant| grant.generation = Generation(9),
            |grant| grant.holder = 12,
            |grant| grant.seals[0].1[3] ^= 1,
            |grant| grant.seals.clear(),
        ];
        for change in changes {
            let mut changed = grant(false);
            change(&mut changed);
            let peer = met(role::MOUNT, changed.holder);
            assert_eq!(check(&peer, 2, 1050, read(3, Some(changed))), Err(EACCES));
        }
        let good = || read(3, Some(grant(false)));
        assert_eq!(check(&met(role::MOUNT, 12), 2, 1050, good()), Err(EACCES));
        assert_eq!(check(&met(role::DATANODE, 12), 2, 1050, good()), Ok(()));
        assert_eq!(check(&holder, 3, 1050, good()), Err(EACCES));
        assert_eq!(check(&holder, 2, 1100, good()), Err(BLOCK_TOKEN_EXPIRED));
        assert_eq!(check(&PeerAuth::Anybody, 3, 1100, read(3, None)), Ok(()));
        assert_eq!(
            check(&PeerAuth::InClear, 2, 1050, read(3, None)),
            Err(EACCES)
        );
        assert_eq!(check(&PeerAuth::InClear, 2, 1050, good()), Ok(()));
        let cluster = ClusterId(1);
        let scrub = || ToDataNode::Scrub { cluster };
        assert_eq!(check(&holder, 2, 1050, scrub()), Err(EACCES));
        assert_eq!(check(&met(role::ADMIN, 11), 2, 1050, scrub()), Ok(()));
        let recover = || ToDataNode::Recover {
            cluster,
            replicas: Vec::new(),
        };
        assert_eq!(check(&holder, 2, 1050, recover()), Err(EACCES));
        assert_eq!(check(&met(role::ADMIN, 11), 2, 1050, recover()), Ok(()));
        // Another NameNode has sent newer keys.
        let newer = BlockTokenKeys {
            keys: vec![(6, KEY)],
            life_ns: 100,
        };
        authorizer.learn("one", &newer, 1050);
        assert_eq!(check(&holder, 2, 1060, good()), Err(BLOCK_TOKEN_EXPIRED));
    }

    /// T5.
    #[test]
    fn block_tokens_of_a_revoked_certificate_are_rejected() {
        let authorizer = authorizer();
        let check = |met: &PeerAuth| {
            let (me, now_ns) = (NodeId(2), 1050);
            let message = open(3, Some(grant(true)));
            authorizer
                .check(&RequestContext { met, me, now_ns }, &message)
                .is_ok()
        };
        let (holder, friend) = (met(role::MOUNT, 11), met(role::DATANODE, 13));
        let all = [&holder, &friend, &PeerAuth::InClear];
        authorizer.revoke(&[13, 5]);
        assert_eq!(all.map(check), [true, true, true]);
        // A DataNode's number lacks its last bit.
        authorizer.revoke(&[6]);
        assert_eq!(all.map(check), [true, false, true]);
        // A revoked holder's token can be neither forwarded nor used over plaintext.
        authorizer.revoke(&[11]);
        assert_eq!(all.map(check), [false, false, false]);
    }

    /// T9.
    #[test]
    fn plaintext_peer_is_authorized_by_its_block_token_alone() {
        let authorizer = authorizer();
        let knows = |met: &PeerAuth, message: ToDataNode| {
            let (me, now_ns) = (NodeId(2), 1050);
            authorizer.knows(&RequestContext { met, me, now_ns }, &message)
        };
        let nothing = ToDataNode::Store {
            cluster: ClusterId(1),
            node: NodeId(2),
            rest: Vec::new(),
            blocks: Vec::new(),
            sync: false,
        };
        let (met, me, now_ns) = (&PeerAuth::InClear, NodeId(2), 1050);
        let checked = authorizer.check(&RequestContext { met, me, now_ns }, &nothing);
        assert_eq!(checked.map_err(|failure| failure.errno), Err(EINVAL));
        assert!(knows(&PeerAuth::InClear, read(3, Some(grant(false)))));
        assert!(!knows(&PeerAuth::InClear, read(4, Some(grant(false)))));
        assert!(!knows(&PeerAuth::InClear, read(3, None)));
        assert!(!knows(&PeerAuth::InClear, nothing));
        assert!(!knows(&PeerAuth::InClear, ToDataNode::ClosePipeline));
        assert!(knows(&PeerAuth::Anybody, read(3, None)));
    }
}
