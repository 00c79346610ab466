//! Decides which dataflows the workers run: one for each view, and one for each query. It runs in the first process.

use crate::catalog::{Catalog, Entry};
use crate::compile::Compiled;
use crate::dataflow::Dataflow;
use crate::inputs::Inputs;
use crate::outbox::Outbox;
use crate::workers::{Command, Reports};
use boomfs_client::{Client, errno};
use boomfs_namenode::queries::Check;
use boomfs_wire::{Failure, ViewReport};
use overlog::continuous::{Options, Report, Stop};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio::time::{MissedTickBehavior, interval};

/// Without changes, time advances this often.
const TICK: Duration = Duration::from_millis(250);
/// A query that is not a subscription waits this many milliseconds for a partition that cannot be followed.
const OUTAGE_MS: u64 = 10_000;
const MAX_QUERIES: usize = 256;
/// The longest message in the state of a view.
const MAX_MESSAGE: usize = 1024;

pub(crate) enum Request {
    Catalog(Arc<Catalog>),
    Query(Query),
}

/// A client's query.
pub(crate) struct Query {
    pub compiled: Arc<Compiled>,
    /// The keys of the views that it reads.
    pub views: BTreeMap<String, u64>,
    /// The log slot of each partition that it must see.
    pub slots: BTreeMap<u32, u64>,
    pub is_subscription: bool,
    pub budget: u64,
    pub outbox: Weak<Outbox>,
}

struct OpenQuery {
    query: Query,
    dataflow: Option<Dataflow>,
    has_result: bool,
    /// Since when it has lacked its inputs while a partition could not be followed.
    blocked_since: Option<u64>,
    /// What it has been warned of.
    warned: BTreeSet<String>,
}

struct View {
    entry: Arc<Entry>,
    dataflow: Option<Dataflow>,
    failure: Option<String>,
}

pub(crate) struct Coordinator {
    client: Client,
    inputs: Inputs,
    views: BTreeMap<String, View>,
    queries: Vec<OpenQuery>,
    installed: u64,
}

fn exceeded(budget: u64) -> String {
    format!(
        "it needs more than its memory budget of {} MiB",
        budget >> 20
    )
}

impl Coordinator {
    pub(crate) fn new(client: Client, inputs: Inputs) -> Coordinator {
        Coordinator {
            client,
            inputs,
            views: BTreeMap::new(),
            queries: Vec::new(),
            installed: 0,
        }
    }

    /// Runs until the observers must start over, and returns the reason.
    pub(crate) async fn run(
        mut self,
        mut requests: mpsc::UnboundedReceiver<Request>,
        mut reports: mpsc::UnboundedReceiver<Reports>,
        status: &watch::Sender<Vec<ViewReport>>,
    ) -> String {
        let mut ticks = interval(TICK);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let is_in_use = !self.views.is_empty() || !self.queries.is_empty();
            tokio::select! {
                Some(request) = requests.recv() => {
                    if let Err(error) = self.admit(request).await {
                        return format!("cannot list the partitions: {error}");
                    }
                    status.send_replace(self.status());
                }
                Some((worker, reports)) = reports.recv() => {
                    reports.into_iter().for_each(|(id, report)| self.absorb(worker, id, report));
                }
                Some(event) = self.inputs.next() => {
                    let has_dataflows = self.dataflows().next().is_some();
                    if !self.inputs.apply(event, has_dataflows) {
                        return "the partitions have changed".to_owned();
                    }
                }
                _ = ticks.tick(), if is_in_use || !self.inputs.is_empty() => {
                    self.inputs.advance();
                    if !self.expire_tables() {
                        return "no view or query needs the metadata".to_owned();
                    }
                    status.send_replace(self.status());
                }
            }
            // Each timestamp costs rounds of messages between the workers, so changes share one while the last is in
            // progress. A slow dataflow holds up the others only until the next tick.
            let is_current = |completed: u64| completed + 1 >= self.inputs.time;
            if self.inputs.has_changes
                && self
                    .dataflows()
                    .filter_map(Dataflow::completed)
                    .all(is_current)
            {
                self.inputs.advance();
            }
            self.fail_refused_views();
            self.start_views();
            for mut open in std::mem::take(&mut self.queries) {
                if self.serve(&mut open) {
                    self.queries.push(open);
                } else {
                    self.remove(open.dataflow);
                }
            }
        }
    }

    fn dataflows(&self) -> impl Iterator<Item = &Dataflow> {
        let queries = self.queries.iter().map(|open| &open.dataflow);
        self.views
            .values()
            .map(|view| &view.dataflow)
            .chain(queries)
            .flatten()
    }

    fn expire_tables(&mut self) -> bool {
        let running = self.views.values().filter(|view| view.failure.is_none());
        let plans = running
            .flat_map(|view| &view.entry.compiled)
            .chain(self.queries.iter().map(|open| &open.query.compiled));
        self.inputs.expire(
            &plans
                .flat_map(|compiled| &compiled.tables)
                .map(|table| table.name.as_str())
                .collect(),
        )
    }

    fn fail_refused_views(&mut self) {
        let running = self.views.iter().filter(|(_, view)| view.failure.is_none());
        let refused = running.filter_map(|(name, view)| {
            Some((
                name.clone(),
                self.inputs
                    .refusal(&view.entry.compiled.as_ref().ok()?.tables)?,
            ))
        });
        for (name, why) in Vec::from_iter(refused) {
            self.fail_view(&name, why);
        }
    }

    async fn admit(&mut self, request: Request) -> Result<(), boomfs_client::Error> {
        match request {
            Request::Catalog(catalog) => {
                let is_old = |name: &String, view: &mut View| {
                    catalog
                        .0
                        .get(name)
                        .is_none_or(|new| new.key != view.entry.key)
                };
                for (_, view) in Vec::from_iter(self.views.extract_if(.., is_old)) {
                    self.remove(view.dataflow);
                }
                for (name, entry) in &catalog.0 {
                    let failure = entry.compiled.as_ref().err().cloned();
                    self.views.entry(name.clone()).or_insert(View {
                        entry: Arc::clone(entry),
                        dataflow: None,
                        failure,
                    });
                }
                let running = self.views.values().filter(|view| view.failure.is_none());
                let plans = running.flat_map(|view| &view.entry.compiled);
                self.inputs
                    .require(
                        &self.client,
                        plans.flat_map(|compiled| &compiled.tables).collect(),
                    )
                    .await
            }
            Request::Query(query) if self.queries.len() >= MAX_QUERIES => {
                let why = format!(
                    "the observers have reached their limit of {MAX_QUERIES} open queries; close some first"
                );
                query
                    .outbox
                    .upgrade()
                    .inspect(|outbox| outbox.fail(errno::failure(errno::EBUSY, why)));
                Ok(())
            }
            Request::Query(query) => {
                self.inputs
                    .require(&self.client, query.compiled.tables.iter().collect())
                    .await?;
                self.queries.push(OpenQuery {
                    query,
                    dataflow: None,
                    has_result: false,
                    blocked_since: None,
                    warned: BTreeSet::new(),
                });
                Ok(())
            }
        }
    }

    fn install(&mut self, compiled: &Compiled, options: Options) -> Dataflow {
        self.installed += 1;
        // Its first result has the present as `now()`.
        self.inputs.advance();
        let dataflow = Dataflow::new(
            self.installed,
            self.inputs.time,
            options.budget,
            self.inputs.commander.workers,
        );
        let (source, plan) = (compiled.source.clone(), Some(Arc::clone(&compiled.plan)));
        self.inputs.commander.send(Command::Install {
            id: dataflow.id,
            options,
            source,
            plan,
        });
        self.inputs.advance();
        dataflow
    }

    fn remove(&self, dataflow: Option<Dataflow>) {
        dataflow.inspect(|dataflow| self.inputs.commander.send(Command::Remove(dataflow.id)));
    }

    /// Starts the views whose inputs are ready, one after another so that only one needs memory for loading.
    fn start_views(&mut self) {
        let is_ready = |name: &String| self.views.get(name).and_then(View::loaded).is_some();
        // A view that is slow to load holds up the others only for a while.
        let is_loading = |view: &View| {
            view.dataflow
                .as_ref()
                .is_some_and(|dataflow| dataflow.is_starting(self.inputs.time))
        };
        if self.views.values().any(is_loading) {
            return;
        }
        let waiting = self
            .views
            .iter()
            .filter(|(_, view)| view.dataflow.is_none() && view.failure.is_none());
        let mut waiting = waiting.filter_map(|(name, view)| {
            Some((
                name,
                view.entry.compiled.as_ref().ok()?,
                view.entry.definition.budget,
            ))
        });
        let Some((name, compiled, budget)) = waiting.find(|(_, compiled, _)| {
            self.inputs.has_reached(&compiled.tables, &BTreeMap::new())
                && compiled.source.views.keys().all(is_ready)
        }) else {
            return;
        };
        let (name, compiled) = (name.clone(), Arc::clone(compiled));
        let dataflow = self.install(
            &compiled,
            Options {
                name: Some(name.clone()),
                budget,
            },
        );
        self.views
            .entry(name)
            .and_modify(|view| view.dataflow = Some(dataflow));
    }

    fn absorb(&mut self, worker: usize, id: u64, report: Report) {
        let is_reported = |dataflow: &Option<Dataflow>| {
            dataflow.as_ref().is_some_and(|dataflow| dataflow.id == id)
        };
        if let Some((name, view)) = self
            .views
            .iter_mut()
            .find(|(_, view)| is_reported(&view.dataflow))
        {
            let why = match view
                .dataflow
                .as_mut()
                .and_then(|dataflow| dataflow.absorb(worker, report))
            {
                Some(Stop::Memory) => format!(
                    "{}; narrow it, or run `boomfs view create --replace` with a larger --memory",
                    exceeded(view.entry.definition.budget)
                ),
                Some(Stop::Error(why)) => why,
                None => return,
            };
            let name = name.clone();
            self.fail_view(&name, why);
        } else if let Some(at) = self
            .queries
            .iter()
            .position(|open| is_reported(&open.dataflow))
        {
            let stop = self
                .queries
                .get_mut(at)
                .and_then(|open| open.dataflow.as_mut()?.absorb(worker, report));
            let Some(stop) = stop else { return };
            let OpenQuery {
                query, dataflow, ..
            } = self.queries.remove(at);
            let why = match stop {
                Stop::Memory => format!(
                    "the query failed: {}; narrow it, or raise the observer's --query-memory",
                    exceeded(query.budget)
                ),
                Stop::Error(why) => why,
            };
            query
                .outbox
                .upgrade()
                .inspect(|outbox| outbox.fail(errno::failure(errno::EINVAL, why)));
            self.remove(dataflow);
        }
    }

    /// Stops a view and those that read it.
    fn fail_view(&mut self, name: &str, why: String) {
        let Some(view) = self
            .views
            .get_mut(name)
            .filter(|view| view.failure.is_none())
        else {
            return;
        };
        tracing::warn!("the view {name} has failed: {why}");
        view.failure = Some(why);
        let dataflow = view.dataflow.take();
        self.remove(dataflow);
        let readers = self
            .views
            .iter()
            .filter(|(_, view)| view.inputs().any(|input| input == name));
        for reader in Vec::from_iter(readers.map(|(reader, _)| reader.clone())) {
            self.fail_view(
                &reader,
                format!("it reads the view {name}, which has failed"),
            );
        }
    }

    /// Whether the tables and views that a query reads are loaded.
    fn has_inputs(&self, query: &Query) -> Result<bool, Failure> {
        if let Some(why) = self.inputs.refusal(&query.compiled.tables) {
            return Err(errno::failure(errno::EINVAL, why));
        }
        let mut are_running = self
            .inputs
            .has_reached(&query.compiled.tables, &query.slots);
        for (name, key) in &query.views {
            let view = self.views.get(name).filter(|view| view.entry.key == *key);
            let view = view.ok_or_else(|| {
                errno::failure(
                    errno::EAGAIN,
                    format!("the view {name} was replaced or dropped"),
                )
            })?;
            if let Some(why) = &view.failure {
                return Err(errno::failure(
                    errno::EIO,
                    format!("the view {name} has failed: {why}"),
                ));
            }
            are_running &= view.loaded().is_some();
        }
        Ok(are_running)
    }

    /// Starts a query or passes on its result. Returns whether it goes on.
    fn serve(&mut self, open: &mut OpenQuery) -> bool {
        let (query, Some(outbox)) = (&open.query, open.query.outbox.upgrade()) else {
            return false;
        };
        let is_ready = match self.has_inputs(query) {
            Ok(is_ready) => is_ready,
            Err(failure) => {
                outbox.fail(failure);
                return false;
            }
        };
        let (trouble, now) = (self.inputs.trouble(), self.inputs.time);
        let is_waiting = open.dataflow.is_none() && !is_ready && !query.is_subscription;
        let cause = trouble.as_ref().filter(|_| is_waiting);
        open.blocked_since = cause.and(open.blocked_since.or(Some(now)));
        if let Some((cause, since)) = cause.zip(open.blocked_since)
            && now > since + OUTAGE_MS
        {
            let why =
                format!("the data for this query is not loaded, and {cause}; see `boomfs status`");
            outbox.fail(errno::failure(errno::EIO, why));
            return false;
        }
        if let Some(trouble) = trouble.filter(|trouble| open.warned.insert(trouble.clone())) {
            outbox.warn(trouble);
        }
        if open.dataflow.is_none() && is_ready {
            open.dataflow = Some(self.install(
                &query.compiled,
                Options {
                    name: None,
                    budget: query.budget,
                },
            ));
        }
        let Some((time, dataflow)) = open
            .dataflow
            .as_mut()
            .and_then(|dataflow| Some((dataflow.completed()?, dataflow)))
        else {
            return true;
        };
        if let Some(error) = dataflow.own_error().filter(|_| !open.has_result) {
            outbox.fail(errno::failure(errno::EINVAL, error));
            return false;
        }
        let inherited = || query.views.keys().find_map(|name| self.missing_rows(name));
        if let Some(cause) = dataflow.failed_expression().or_else(inherited) {
            let problem = format!("the result may be wrong, because {cause}");
            if let Err(why) = Check::Expression.refuse(&query.compiled.source.text, &problem) {
                outbox.fail(errno::failure(errno::EINVAL, why));
                return false;
            }
        }
        let changes = dataflow.take_changes(time);
        if !std::mem::replace(&mut open.has_result, true) || !changes.is_empty() {
            outbox.publish(changes.into_iter(), time);
        }
        query.is_subscription
    }

    /// Why a view or one that it reads lacks rows.
    fn missing_rows(&self, name: &str) -> Option<String> {
        let view = self.views.get(name)?;
        let own = view.dataflow.as_ref()?.failed_expression();
        let own = own.map(|cause| format!("in the view {name}, {cause}"));
        let cause = own.or_else(|| view.inputs().find_map(|input| self.missing_rows(input)))?;
        let text = &view.entry.compiled.as_ref().ok()?.source.text;
        (!Check::Expression.is_allowed_by(text)).then_some(cause)
    }

    fn status(&self) -> Vec<ViewReport> {
        let report = |(name, view): (&String, &View)| {
            let (state, mut message) = match (&view.failure, view.loaded(), self.inputs.trouble()) {
                (Some(why), ..) => ("failed", why.clone()),
                (None, None, trouble) => ("loading", trouble.unwrap_or_default()),
                (None, Some(_), Some(trouble)) => ("stale", trouble),
                (None, Some(_), None) => ("current", self.missing_rows(name).unwrap_or_default()),
            };
            message.truncate(message.floor_char_boundary(MAX_MESSAGE));
            ViewReport {
                name: name.clone(),
                version: view.entry.definition.version,
                state: state.to_owned(),
                rows: view.loaded().map_or(0, Dataflow::rows),
                bytes: view.dataflow.as_ref().map_or(0, Dataflow::bytes),
                message,
            }
        };
        self.views.iter().map(report).collect()
    }
}

impl View {
    /// Its dataflow, if that has a result.
    fn loaded(&self) -> Option<&Dataflow> {
        self.dataflow
            .as_ref()
            .filter(|dataflow| dataflow.completed().is_some())
    }

    /// The views that it reads.
    fn inputs(&self) -> impl Iterator<Item = &String> {
        self.entry
            .compiled
            .iter()
            .flat_map(|compiled| compiled.source.views.keys())
    }
}
