//! Sends a query to the observers.

use crate::names::plain_rows;
use boomfs_client::{Client, Error, QueryPage, QueryRequest, WarningHandler, errno};
use boomfs_namenode::queries::Check;
use boomfs_wire::frame::{read_message, write_message};
use boomfs_wire::{FromObserver, ToObserver, role};
use overlog::Value;
use std::time::Duration;
use tokio::io::BufReader;
use tokio::sync::mpsc::Sender;
use tokio::time::{Instant, sleep};

/// An observer sends a message every second.
const SILENCE: Duration = Duration::from_secs(10);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// A new leader knows the observers after this time.
const REGISTRATION: Duration = Duration::from_secs(3);
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// A query for the observers, and where its pages go.
pub(crate) struct Remote {
    pub client: Client,
    pub request: QueryRequest,
    pub stale: bool,
    pub warn: WarningHandler,
    pub out: Sender<Result<Option<QueryPage>, Error>>,
}

/// The names that a diagnostic reports as unknown relations.
pub fn unknown_relations(error: &Error) -> Vec<&str> {
    let Error::Refused(failure) = error else {
        return Vec::new();
    };
    let lines = failure.message.lines();
    lines
        .filter_map(|line| line.strip_prefix("error[OLG0201]: unknown relation "))
        .collect()
}

fn failed(errno: i32, why: String) -> Error {
    Error::Refused(errno::failure(errno, why))
}

fn strings(rows: Vec<Vec<Value>>) -> impl Iterator<Item = String> {
    let last =
        |row: Vec<Value>| Some(String::from_utf8_lossy(row.last()?.as_bytes()?).into_owned());
    rows.into_iter().filter_map(last)
}

impl Remote {
    /// Sends the pages and then the end, unless the receiver is dropped first. If a NameNode has refused the query with
    /// `error`, that stands unless the query reads a materialized view.
    pub(crate) async fn serve(self, error: Option<Error>) {
        let answer = async {
            let root = self.client.select(0).await?;
            if let Some(error) = error {
                let views = plain_rows(&root, "? r(Name) :- materialized_view(Name);").await;
                let unknown = unknown_relations(&error);
                if !strings(views.unwrap_or_default()).any(|name| unknown.contains(&name.as_str()))
                {
                    return Err(error);
                }
            }
            if self.client.scope().await?.len() < root.partitions().await?.len() {
                let problem = "a query on an observer describes the whole tree, not one partition";
                let checked = Check::Partition.refuse(&self.request.text, problem);
                checked.map_err(crate::errors::invalid)?;
            }
            self.answer(&root).await
        };
        tokio::select! {
            biased;
            () = self.out.closed() => {}
            outcome = answer => drop(self.out.send(outcome.map(|()| None)).await),
        }
    }

    /// Tries the observers until one answers. A subscription that has started does so without a deadline.
    async fn answer(&self, root: &Client) -> Result<(), Error> {
        let (mut has_pages, mut interruption) = (false, None);
        // The time limit starts again whenever an observer works on the query.
        let mut contact = Instant::now();
        loop {
            let observers = match plain_rows(root, "? r(Id, Addr) :- observer(Id, Addr);").await {
                Err(_) if has_pages => Vec::new(),
                rows => Vec::from_iter(strings(rows?)),
            };
            for (at, addr) in observers.iter().enumerate() {
                match self.ask(addr, &mut has_pages, &mut contact).await? {
                    None => return Ok(()),
                    Some(why) if has_pages && !self.request.mode.is_subscription() => {
                        let why = format!(
                            "the observer at {addr} did not send the whole result: {why}; run the query again"
                        );
                        return Err(failed(errno::ECONNRESET, why));
                    }
                    Some(why) if at == 0 => {
                        interruption = Some(format!("the observer at {addr} cannot answer: {why}"))
                    }
                    Some(_) => {}
                }
            }
            let patience = root.io().1;
            match &interruption {
                Some(why) if has_pages => {
                    (self.warn)(format!("{why}; the subscription waits for an observer"))
                }
                Some(why) if contact.elapsed() > patience => {
                    return Err(failed(errno::ETIMEDOUT, why.clone()));
                }
                None if contact.elapsed() > REGISTRATION.min(patience) => {
                    let why = "no observer is running; start one with `boomfs observer` (only the leader knows them, so --stale also needs --observer)";
                    return Err(failed(errno::ENXIO, why.to_owned()));
                }
                _ => {}
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Runs the query on one observer. Returns the reason if another attempt may succeed.
    async fn ask(
        &self,
        addr: &str,
        has_pages: &mut bool,
        contact: &mut Instant,
    ) -> Result<Option<String>, Error> {
        let stream = match self
            .client
            .io()
            .0
            .connect(addr, role::OBSERVER, CONNECT_TIMEOUT)
            .await
        {
            Ok(stream) => stream,
            Err(error) => return Ok(Some(error.to_string())),
        };
        let (reader, mut writer) = stream.into_split();
        let (request, stale) = (self.request.clone(), self.stale);
        if let Err(error) =
            write_message(&mut writer, &ToObserver::Query { request, stale }, &[]).await
        {
            return Ok(Some(error.to_string()));
        }
        let (io, meter) = (self.client.io().0, reader.meter());
        let mut reader = BufReader::new(reader);
        loop {
            let message = match io
                .idle_timeout(SILENCE, || meter.received(), read_message(&mut reader))
                .await
            {
                Ok(Ok(Some((message, _)))) => message,
                Ok(Ok(None) | Err(_)) => return Ok(Some("the connection was lost".to_owned())),
                Err(_) => return Ok(Some("it does not respond".to_owned())),
            };
            match message {
                FromObserver::Page(page) => {
                    *has_pages = true;
                    _ = self.out.send(Ok(Some(page))).await;
                }
                FromObserver::Warning(warning) => (self.warn)(warning),
                FromObserver::KeepAlive => *contact = Instant::now(),
                FromObserver::End => return Ok(None),
                FromObserver::Failed(failure) if failure.errno == errno::EAGAIN => {
                    return Ok(Some(failure.message));
                }
                FromObserver::Failed(failure) => return Err(Error::Refused(failure)),
            }
        }
    }
}
