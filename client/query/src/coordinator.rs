//! Answers one query that spans partitions or reads the change log, in each of its modes.

use crate::errors::{blame, invalid};
use crate::exchange::{Exchange, LIMITS, allowances};
use crate::history::History;
use crate::names::{self, ask, read};
use crate::placement::{self, Placement};
use crate::plan::Plan;
use crate::remote::unknown_relations;
use boomfs_client::{
    Client, Error, QueryMode, QueryPage, QueryRequest, QueryStream, WarningHandler,
};
use boomfs_namenode::codec::json;
use boomfs_namenode::queries::{self, Accounts, Check, library};
use overlog::ir::{RelKind, Rule, TableClass};
use overlog::provenance::{self, Evaluator, Step};
use overlog::{Page, Prepared, Row, Selection, Status, Stream, Value};
use std::cell::RefCell;
use std::sync::Arc;
use tokio::sync::mpsc::Sender;

/// Steps between two checks for cancellation.
const SLICE_STEPS: u64 = 100_000;

/// `junction` is the name of `mount_point` that every release knows.
const BOUNDARY: &str = "b(D) :- junction(D); b(P) :- b(D), dirstat(D, P); ? b(Dir);";

type Output = Sender<Result<Option<QueryPage>, Error>>;

/// Sends the pages of a query and then its end, unless the receiver is dropped first.
pub(crate) async fn serve(
    client: Client,
    request: QueryRequest,
    warn: WarningHandler,
    out: Output,
) {
    tokio::select! {
        biased;
        () = out.closed() => {}
        outcome = answer(&client, request, warn, &out) => drop(out.send(outcome.map(|()| None)).await),
    }
}

async fn answer(
    client: &Client,
    request: QueryRequest,
    warn: WarningHandler,
    out: &Output,
) -> Result<(), Error> {
    let root = client.select(0).await?;
    // A NameNode finds the name of a materialized view much sooner than this process compiles the rules.
    let mut probe = ask(&root, &request.text, QueryMode::Explain).await?;
    probe.on_warning(Arc::new(drop));
    if let Err(error) = probe.next().await
        && !unknown_relations(&error).is_empty()
    {
        return Err(error);
    }
    drop(probe);
    let query = check(&root, &request.text).await?;
    let inputs = placement::inputs(&query.program, &query.rule.body);
    let inputs = Vec::from_iter(inputs.into_iter().map(|rel| query.program.relation(rel)));
    let of_partition = inputs
        .iter()
        .find(|input| placement::of(&input.name).is_none());
    let is_of_tree = |name: &str| {
        !matches!(
            placement::of(name),
            None | Some(Placement::Root | Placement::Everywhere)
        )
    };
    let reads_tree = inputs.iter().any(|input| is_of_tree(&input.name));
    let reads_changes = library::reads_changes(&query);
    if reads_changes && !matches!(request.mode, QueryMode::Rows | QueryMode::Explain) {
        return Err(invalid(
            "a query that reads the relation change has no subscription and no proof; see `boomfs changes --follow`",
        ));
    } else if let Some(relation) = of_partition.filter(|_| reads_changes) {
        let name = &relation.name;
        return Err(invalid(format!(
            "{name} describes a single partition, and cannot be joined with change"
        )));
    }
    if (reads_tree || reads_changes) && of_partition.is_none() {
        if request.mode.is_subscription() {
            queries::refuse_fixed_time(&query).map_err(invalid)?;
        }
        let mut coordinator = Coordinator {
            client,
            query,
            request,
            warn,
            out,
            partitions: Vec::new(),
            boundary: Vec::new(),
            failure: RefCell::default(),
        };
        return coordinator.run().await;
    }
    if let Some(relation) =
        of_partition.filter(|_| reads_tree && !inputs.iter().any(|input| input.is_event()))
    {
        let problem = format!(
            "{} describes a single partition, so joins and totals would not span the partitions; pass --per-partition or --partition PATH",
            relation.name
        );
        Check::Partition
            .refuse(&request.text, &problem)
            .map_err(invalid)?;
    }
    let mut stream = of_partition
        .map_or(&root, |_| client)
        .open_union(request)
        .await?;
    stream.on_warning(warn);
    while let Some(page) = stream.next().await? {
        _ = out.send(Ok(Some(page))).await;
    }
    Ok(())
}

/// Checks a query against the rules of this release.
async fn check(root: &Client, text: &str) -> Result<Prepared, Error> {
    let accounts = match Accounts::are_used_by(text) {
        true => names::accounts(root).await?,
        false => Accounts::default(),
    };
    let functions = queries::functions(boomfs_io::Io::real().now_ns(), &accounts);
    let rules = names::rules().map_err(invalid)?;
    let query = queries::check_for_client(rules, text, &functions, &[placement::TOTALS]);
    let query = query.map_err(invalid)?;
    queries::refuse_mistakes(&query, &functions).map_err(invalid)?;
    Ok(query)
}

struct Coordinator<'a> {
    client: &'a Client,
    query: Prepared,
    request: QueryRequest,
    warn: WarningHandler,
    out: &'a Output,
    partitions: Vec<(String, Client)>,
    boundary: Vec<Value>,
    /// The error that ended a proof.
    failure: RefCell<Option<Error>>,
}

impl Coordinator<'_> {
    async fn run(&mut self) -> Result<(), Error> {
        let QueryRequest { mode, limit, .. } = self.request;
        while mode.is_subscription() {
            let map = self.read_map(QueryMode::Watch).await?;
            self.follow(map).await?;
        }
        self.read_map(QueryMode::Rows).await?;
        if matches!(mode, QueryMode::Why | QueryMode::WhyNot) {
            return self.prove(mode == QueryMode::Why).await;
        }
        let selection =
            queries::selection(&self.query.columns, &self.request.order, limit).map_err(invalid)?;
        let mut exchange = self.start(&self.query.rule, &selection, &self.warn)?;
        exchange.load().await?;
        if mode == QueryMode::Explain {
            return self.explain(exchange, &selection).await;
        }
        let changes = library::changes(&self.query.program);
        if let Some(table) = changes.filter(|_| library::reads_changes(&self.query)) {
            let history = History::open(self.client, &self.query).await?;
            exchange.load_history(table, history).await?;
        }
        let mut stream = exchange
            .node
            .select(&exchange.plan.query, &selection, LIMITS)
            .map_err(invalid)?;
        self.drain(&mut exchange, &mut stream, true).await
    }

    /// Finds the partitions and the directories at their boundaries. The stream reports changes of those.
    async fn read_map(&mut self, mode: QueryMode) -> Result<QueryStream, Error> {
        let mut stream = ask(&self.client.select(0).await?, BOUNDARY, mode).await?;
        self.boundary = read(&mut stream).await?.concat();
        self.partitions.clear();
        for partition in self.client.partitions().await? {
            self.partitions.push((
                partition.name(),
                self.client.select(partition.number).await?,
            ));
        }
        Ok(stream)
    }

    fn start(
        &self,
        rule: &Rule,
        selection: &Selection,
        warn: &WarningHandler,
    ) -> Result<Exchange, Error> {
        let plan = Plan::new(&self.query.program, rule, &self.boundary).map_err(invalid)?;
        let partitions = if self.request.mode == QueryMode::Explain {
            &[]
        } else {
            &self.partitions[..]
        };
        Exchange::start(plan, partitions, &self.request, selection, warn)
    }

    /// Serves a subscription until it must start over, because a partition has a new leader or the partitions have changed.
    async fn follow(&self, mut map: QueryStream) -> Result<(), Error> {
        let mut exchange = self.start(&self.query.rule, &Selection::default(), &self.warn)?;
        let mut stream = None;
        loop {
            let is_first = stream.is_none();
            let step = async {
                match is_first {
                    true => exchange.load().await,
                    false => exchange.receive().await,
                }
            };
            let is_current = tokio::select! {
                page = map.next() => page.map(|_| false)?,
                is_current = step => is_current?,
            };
            if !is_current {
                return Ok(());
            }
            let initial = self.request.mode == QueryMode::Watch;
            let stream = match &mut stream {
                Some(stream) => stream,
                none => none.insert(
                    exchange
                        .node
                        .follow(&exchange.plan.query, initial, LIMITS)
                        .map_err(invalid)?,
                ),
            };
            self.drain(&mut exchange, stream, is_first).await?;
        }
    }

    /// Sends the client's result until it is complete or up to date.
    async fn drain(
        &self,
        exchange: &mut Exchange,
        stream: &mut Stream,
        mut is_first: bool,
    ) -> Result<(), Error> {
        let mut has_sent = false;
        loop {
            let mut page = exchange
                .node
                .advance(stream, SLICE_STEPS)
                .map_err(invalid)?;
            for problem in stream.take_warnings() {
                Check::Expression
                    .refuse(&self.request.text, &problem)
                    .map_err(invalid)?;
            }
            exchange.node.reclaim(SLICE_STEPS);
            let is_last = page.status != Status::Working;
            if self.request.mode.is_subscription() {
                page.added.sort_unstable();
            }
            if !page.added.is_empty()
                || !page.removed.is_empty()
                || is_last && (is_first || has_sent)
            {
                self.send(&self.query.columns, page, std::mem::take(&mut is_first))
                    .await;
                has_sent = true;
            }
            if is_last {
                return Ok(());
            }
            tokio::task::yield_now().await;
        }
    }

    async fn send(&self, columns: &[String], page: Page, restarted: bool) {
        let encode = |rows: &[Row]| rows.iter().map(json::packed_row).collect();
        let page = QueryPage {
            columns: columns.to_vec(),
            added: encode(&page.added),
            removed: encode(&page.removed),
            run: page.run,
            restarted,
            up_to_date: page.status != Status::Working,
        };
        _ = self.out.send(Ok(Some(page))).await;
    }

    async fn finish(&self, columns: &[&str], added: Vec<Row>) -> Result<(), Error> {
        let columns = Vec::from_iter(columns.iter().map(|name| (*name).to_owned()));
        self.send(
            &columns,
            Page {
                added,
                status: Status::Finished,
                ..Page::default()
            },
            true,
        )
        .await;
        Ok(())
    }

    async fn explain(&self, mut exchange: Exchange, selection: &Selection) -> Result<(), Error> {
        let mut lines = Vec::new();
        let indent = |line: &str| format!("  {line}");
        for (at, (name, client)) in self.partitions.iter().enumerate() {
            let Some(text) = exchange.plan.fragments.text(at == 0) else {
                break;
            };
            if at == 0 {
                lines.push("Fragments:".to_owned());
                lines.extend(text.lines().map(indent));
            }
            lines.push(format!("In partition {name}:"));
            let text = allowances(&self.request) + &text;
            let mut stream = ask(client, &text, QueryMode::Explain).await?;
            while let Some(page) = stream.next().await.map_err(|error| blame(name, error))? {
                let plan = page
                    .added
                    .iter()
                    .filter_map(|row| serde_json::from_str::<[String; 1]>(row).ok());
                lines.extend(plan.map(|[line]| indent(&line)));
            }
        }
        lines.push("In the client, without estimates:".to_owned());
        let plan = exchange
            .node
            .explain(&exchange.plan.query, selection)
            .map_err(invalid)?;
        lines.extend(plan.iter().map(|line| indent(line)));
        self.finish(
            &["Plan"],
            lines
                .iter()
                .map(|line| Row::new(&[Value::str(line)]))
                .collect(),
        )
        .await
    }

    async fn prove(&self, expects_rows: bool) -> Result<(), Error> {
        let mut query = self.query.clone();
        // A proof ends at the views that are derived from a partition's internal state.
        let checked = &self.query.program;
        let is_internal = |rel| placement::of(&checked.relation(rel).name).is_none();
        let opaque = checked.rules.iter().filter(|rule| {
            !placement::is_helper(checked, rule.head.rel)
                && placement::inputs(checked, &rule.body)
                    .into_iter()
                    .any(is_internal)
        });
        let program = Arc::make_mut(&mut query.program);
        for rule in opaque {
            if let Some(view) = program.relations.get_mut(rule.head.rel.0 as usize) {
                view.kind = RelKind::Table(TableClass::Volatile);
            }
        }
        let relations = &program.relations;
        program.rules.retain(|rule| {
            relations
                .get(rule.head.rel.0 as usize)
                .is_some_and(|head| head.is_view())
        });
        let limits = (self.request.limit.unwrap_or(u64::MAX), LIMITS.bytes);
        match provenance::explain(self, &query, limits, expects_rows).await {
            Ok(lines) => self.finish(&provenance::COLUMNS, lines).await,
            Err(message) => Err(self.failure.take().unwrap_or_else(|| invalid(message))),
        }
    }

    async fn trial(&self, rule: &Rule, limit: u64) -> Result<Vec<Row>, Error> {
        let selection = Selection {
            order: Vec::new(),
            limit: Some(limit),
        };
        let ignore: WarningHandler = Arc::new(drop);
        let mut exchange = self.start(rule, &selection, &ignore)?;
        exchange.load().await?;
        let mut stream = exchange
            .node
            .select(&exchange.plan.query, &selection, LIMITS)
            .map_err(invalid)?;
        let mut rows = Vec::new();
        loop {
            let page = exchange
                .node
                .advance(&mut stream, SLICE_STEPS)
                .map_err(invalid)?;
            rows.extend(page.added);
            if page.status == Status::Finished {
                rows.sort_unstable();
                return Ok(rows);
            }
            tokio::task::yield_now().await;
        }
    }
}

impl Evaluator for Coordinator<'_> {
    fn rows<'a>(&'a self, rule: &'a Rule, limit: u64) -> Step<'a, Vec<Row>> {
        Box::pin(async move {
            let rows = self.trial(rule, limit).await;
            rows.map_err(|error| self.failure.borrow_mut().insert(error).to_string())
        })
    }

    fn spend(&self, _: u64) -> Step<'_, ()> {
        Box::pin(async { Ok(()) })
    }
}
