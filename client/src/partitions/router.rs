//! The sessions of a client, one per partition that it has used.

use crate::blocks::datanodes::{Blocks, Reclaim};
use crate::config::Config;
use crate::error::{Error, unexpected};
use crate::files::durability::Durability;
use crate::files::locks::manager::SharedLockState;
use crate::files::open_files::Files;
use crate::journal::log::Journal;
use crate::limits;
use crate::metadata::dispatch::Metadata;
use crate::partitions::map::Map;
use crate::retry::nanos;
use crate::sync::Mutex;
use boomfs_io::Io;
use boomfs_wire::{Answer, Caller, ClusterId, Ino, Partition, ReadOp, errno, role};
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

/// The number under which the journal has the session with the configured NameNodes, whichever partition they serve.
pub(crate) const FIRST: u32 = u32::MAX;

/// The lower layers for one partition.
#[derive(Clone)]
pub(crate) struct Layers {
    /// The partition. For the configured NameNodes it is 0, whichever they serve.
    pub number: u32,
    pub meta: Arc<Metadata>,
    pub blocks: Arc<Blocks>,
    pub files: Arc<Files>,
    pub durability: Arc<Durability>,
}

impl Layers {
    fn start(
        number: u32,
        meta: Metadata,
        data_io: Io,
        cluster: ClusterId,
        locking: &Arc<SharedLockState>,
        router: Weak<Router>,
    ) -> Layers {
        let meta = Arc::new(meta);
        let reclaim: Reclaim = Box::new(move || Box::pin(reclaim_everywhere(router.clone())));
        let blocks = Arc::new(Blocks::new(data_io, &meta, cluster, reclaim));
        let files = Files::start(&blocks, locking);
        let durability = Durability::start(&files);
        Layers {
            number,
            meta,
            blocks,
            files,
            durability,
        }
    }
}

type Setting = Box<dyn Fn(&Layers) + Send + Sync>;

#[derive(Default)]
pub(super) struct State {
    pub map: Map,
    /// All sessions but the first.
    pub opened: BTreeMap<u32, Layers>,
    /// Partitions that a listing has waited for in vain.
    pub unresponsive: BTreeSet<u32>,
    settings: BTreeMap<&'static str, Setting>,
    /// [`follow_map`] runs.
    follows_map: bool,
}

pub(crate) struct Router {
    /// The session with the configured NameNodes.
    pub first: Layers,
    pub locking: Arc<SharedLockState>,
    /// The certificate sees opaque inode numbers.
    pub(crate) is_restricted: bool,
    /// False until the client has met another partition. Until then, routing takes no lock.
    is_partitioned: AtomicBool,
    pub(super) state: Mutex<State>,
    /// Held while the map is fetched.
    fetching: tokio::sync::Mutex<()>,
    /// When the partitions were last asked to free space, and their answer. Held while they are asked.
    reclaiming: tokio::sync::Mutex<Option<(u64, bool)>>,
    data_io: Io,
    this: Weak<Router>,
}

impl Router {
    pub(crate) async fn connect(
        io: Io,
        config: Config,
        observer: bool,
        journal: Journal,
    ) -> Result<Arc<Router>, Error> {
        let data_io = match config.clear_data {
            true => io.in_clear(),
            false => io.clone(),
        };
        let is_restricted = io
            .badges()
            .iter()
            .any(|badge| role::LIMITED.contains(&badge.role.as_str()));
        let meta = Metadata::connect(io, config, observer, journal.of_partition(FIRST)).await?;
        let (cluster, locking) = (meta.session.cluster(), Arc::default());
        Ok(Arc::new_cyclic(|this| Router {
            first: Layers::start(0, meta, data_io.clone(), cluster, &locking, this.clone()),
            locking,
            is_restricted,
            is_partitioned: AtomicBool::new(false),
            state: Mutex::default(),
            fetching: tokio::sync::Mutex::default(),
            reclaiming: tokio::sync::Mutex::default(),
            data_io,
            this: this.clone(),
        }))
    }

    pub(crate) fn is_partitioned(&self) -> bool {
        self.is_partitioned.load(Ordering::Acquire)
    }

    /// All sessions that have been opened.
    pub(crate) fn all(&self) -> impl Iterator<Item = Cow<'_, Layers>> + Send {
        let others = match self.is_partitioned() {
            true => self.state.lock().opened.values().cloned().collect(),
            false => Vec::new(),
        };
        std::iter::once(Cow::Borrowed(&self.first)).chain(others.into_iter().map(Cow::Owned))
    }

    /// Applies a setting to every session, now and later. It replaces an earlier one of the same name.
    pub(crate) fn configure(
        &self,
        name: &'static str,
        setting: impl Fn(&Layers) + Send + Sync + 'static,
    ) {
        let mut state = self.state.lock();
        state
            .opened
            .values()
            .chain([&self.first])
            .for_each(&setting);
        state.settings.insert(name, Box::new(setting));
    }

    /// The session that serves an inode, as far as is known without a request.
    pub(crate) fn known(&self, ino: Ino) -> Cow<'_, Layers> {
        if !self.is_partitioned() {
            return Cow::Borrowed(&self.first);
        }
        let state = &mut *self.state.lock();
        let number = state.map.owner(ino, self.is_restricted);
        self.open(state, number)
            .unwrap_or(Cow::Borrowed(&self.first))
    }

    /// The session that serves an inode. One that does not exist gets the first.
    pub(crate) async fn of(&self, ino: Ino) -> Result<Cow<'_, Layers>, Error> {
        if !self.is_restricted && ino.partition() != 0 {
            self.learn(ino.partition()).await?;
        }
        Ok(self.known(ino))
    }

    /// The session with a partition. Fails with ENOENT if there is no such partition.
    pub(crate) async fn partition(&self, number: u32) -> Result<Cow<'_, Layers>, Error> {
        self.learn(number).await?;
        let why = "there is no such partition; see `boomfs partition list`";
        let layers = self.open(&mut self.state.lock(), number);
        layers.ok_or_else(|| Error::invalid(errno::ENOENT, format!("partition {number}"), why))
    }

    /// Like [`Router::partition`], but prefers the configured NameNodes if they serve that partition. The result must not
    /// be used for file data.
    pub(crate) async fn administered(&self, number: u32) -> Result<Cow<'_, Layers>, Error> {
        self.learn(number).await?;
        let first = self.state.lock().map.first;
        match number == first {
            true => Ok(Cow::Borrowed(&self.first)),
            false => self.partition(number).await,
        }
    }

    fn open(&self, state: &mut State, number: u32) -> Option<Cow<'_, Layers>> {
        if number == 0 && state.map.first == 0 {
            return Some(Cow::Borrowed(&self.first));
        }
        if !state.opened.contains_key(&number) {
            let (partition, root) = (
                state.map.partitions.get(&number)?,
                state.map.partitions.get(&0)?,
            );
            let meta = self.first.meta.for_partition(partition);
            let layers = Layers::start(
                number,
                meta,
                self.data_io.clone(),
                root.cluster,
                &self.locking,
                self.this.clone(),
            );
            state.settings.values().for_each(|setting| setting(&layers));
            state.opened.insert(number, layers);
        }
        state.opened.get(&number).cloned().map(Cow::Owned)
    }

    /// Fetches the map unless it has this partition.
    pub(super) async fn learn(&self, number: u32) -> Result<(), Error> {
        let is_known = self.state.lock().map.partitions.contains_key(&number);
        match is_known {
            true => Ok(()),
            false => self.fetch_map(0).await,
        }
    }

    /// All partitions, from a map that is at most `max_age_ns` old.
    pub(crate) async fn partitions(&self, max_age_ns: u64) -> Result<Vec<Partition>, Error> {
        self.fetch_map(max_age_ns).await?;
        Ok(self.state.lock().map.partitions.values().cloned().collect())
    }

    /// The partitions that are known without a request.
    pub(super) fn known_numbers(&self) -> Vec<u32> {
        self.state.lock().map.partitions.keys().copied().collect()
    }

    pub(super) fn fetch_map(&self, max_age_ns: u64) -> boomfs_io::Boxed<'_, Result<(), Error>> {
        Box::pin(async move {
            let meta = &self.first.meta;
            let (deadline, wanted_ns) = (
                meta.deadline(),
                meta.io.mono_ns().saturating_sub(max_age_ns),
            );
            let turn = meta.session.within(deadline, self.fetching.lock()).await;
            let _turn = turn.ok_or_else(|| meta.session.timed_out("list partitions", deadline))?;
            if self
                .state
                .lock()
                .map
                .fetched_ns
                .is_some_and(|at_ns| at_ns > wanted_ns)
            {
                return Ok(());
            }
            // The map does not depend on delegated operations, so it need not wait for them.
            let asked_ns = meta.io.mono_ns();
            let answer = meta
                .session
                .ask(&Caller::CHECKED, &ReadOp::Partitions, deadline)
                .await?;
            let Answer::Partitions {
                own,
                mut partitions,
            } = answer
            else {
                return Err(unexpected("list partitions", &answer));
            };
            let Some(own) = own else {
                let why = "these NameNodes have no directory yet; give them one with `boomfs partition add`";
                return Err(Error::invalid(errno::ENXIO, "list partitions", why));
            };
            let mut state = self.state.lock();
            for partition in &mut partitions {
                if partition.number == own {
                    partition.cluster = meta.session.cluster();
                }
            }
            state.map.update(own, partitions, asked_ns);
            let removed = state.update_sessions();
            let is_partitioned = state.map.partitions.len() > 1;
            self.is_partitioned.store(is_partitioned, Ordering::Release);
            if is_partitioned && !std::mem::replace(&mut state.follows_map, true) {
                boomfs_io::spawn(follow_map(self.this.clone(), meta.io.clone()));
            }
            drop(state);
            for layers in removed {
                tracing::info!("partition {} is no longer part of the tree", layers.number);
                layers.meta.session.detach();
            }
            Ok(())
        })
    }
}

impl State {
    /// Gives the sessions the addresses in the map, and takes out those of partitions that it no longer has.
    fn update_sessions(&mut self) -> Vec<Layers> {
        let mut removed = Vec::new();
        for (number, layers) in std::mem::take(&mut self.opened) {
            let session = &layers.meta.session;
            match self.map.partitions.get(&number) {
                Some(partition) if partition.cluster == session.cluster() => {
                    session.set_namenodes(&partition.namenodes);
                    self.opened.insert(number, layers);
                }
                _ => removed.push(layers),
            }
        }
        removed
    }
}

/// Asks every partition of a partitioned cluster to free space. One that does not answer may be electing a leader, so it
/// is worth waiting for. All waiting writers share one round of requests.
async fn reclaim_everywhere(router: Weak<Router>) -> bool {
    let Some(router) = router.upgrade() else {
        return false;
    };
    let io = &router.first.meta.io;
    let mut last = router.reclaiming.lock().await;
    if let Some((at_ns, answer)) = *last
        && io.mono_ns().saturating_sub(at_ns) < nanos(limits::RECLAIM_ANSWER_TTL)
    {
        return answer;
    }
    // Without a new map, the known partitions are asked.
    let map = router.fetch_map(nanos(limits::MAP_TTL));
    let _ = io.timeout(limits::RECLAIM_TIMEOUT, map).await;
    if !router.is_partitioned() {
        return false;
    }
    let mut asked = Vec::new();
    for number in router.known_numbers() {
        if let Ok(layers) = router.partition(number).await {
            let meta = Arc::clone(&layers.meta);
            asked.push(boomfs_io::spawn(async move {
                let answer = meta
                    .io
                    .timeout(limits::RECLAIM_TIMEOUT, meta.reclaim_space());
                answer.await.map_or(true, |answer| answer.unwrap_or(false))
            }));
        }
    }
    let mut any = false;
    for answer in asked {
        any |= answer.await.unwrap_or(false);
    }
    *last = Some((io.mono_ns(), any));
    any
}

/// Keeps the map current, because partitions can be removed or attached at another path, and their NameNodes can move.
async fn follow_map(router: Weak<Router>, io: Io) {
    loop {
        io.sleep(limits::MAP_TTL).await;
        let Some(router) = router
            .upgrade()
            .filter(|router| !router.first.meta.session.stop.get())
        else {
            return;
        };
        let is_connected = |layers: Cow<'_, Layers>| layers.meta.session.is_connected();
        let periods = match (router.all().all(is_connected), router.is_partitioned()) {
            (false, _) => 0,
            (true, true) => router.known_numbers().len() / limits::PARTITIONS_PER_MAP_TTL,
            (true, false) => continue,
        };
        let fetch = router.fetch_map(periods as u64 * nanos(limits::MAP_TTL));
        let _ = io.timeout(limits::HELLO_DEADLINE, fetch).await;
    }
}
