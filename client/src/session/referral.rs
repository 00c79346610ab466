//! Runs a query on the follower to which the leader has referred it, over a connection of its own.

use crate::limits;
use crate::session::handshake::{Connection, Handshake, handshake};
use crate::session::hooks::Hooks;
use crate::session::streams::Referral;
use crate::session::submit::{Session, stopped};
use boomfs_wire::frame::{read_known_message, write_message};
use boomfs_wire::{Failure, FromNameNode, Peer, QueryPage, ToNameNode, errno};
use std::sync::Arc;
use tokio::sync::mpsc;

/// What a follower's query yields.
pub(crate) enum Answer {
    Warning(String),
    Page(QueryPage),
    End(Result<(), Failure>),
    /// The follower has failed before the first page, so the leader must answer after all.
    Declined,
}

/// Starts the query. Dropping the receiver cancels it, and the channel closes early if the session is stopped.
pub(crate) fn start<H: Hooks>(
    session: Arc<Session<H>>,
    referral: Referral,
) -> mpsc::Receiver<Answer> {
    let (out, answers) = mpsc::channel(1);
    boomfs_io::spawn(async move {
        let (addr, mut has_pages) = (referral.addr.clone(), false);
        let mut stop = session.stop.subscribe();
        let result = tokio::select! {
            biased;
            () = stopped(&mut stop) => return,
            () = out.closed() => return,
            result = run(&session, referral, &out, &mut has_pages) => result,
        };
        let end = match result {
            Ok(end) => Answer::End(end),
            Err(why) if has_pages => Answer::End(Err(errno::failure(
                errno::ECONNRESET,
                format!(
                    "the query's result is incomplete: NameNode {addr}: {why}; run the query again"
                ),
            ))),
            Err(why) => {
                tracing::debug!(
                    namenode = addr,
                    "the follower did not answer a query: {why}"
                );
                Answer::Declined
            }
        };
        let _ = out.send(end).await;
    });
    answers
}

async fn connect<H: Hooks>(session: &Session<H>, addr: &str) -> Result<Connection, String> {
    let hello = || ToNameNode::Hello {
        cluster: Some(session.cluster()),
        peer: Peer::Observer { stale: true },
    };
    let connecting = handshake(&session.io, addr, hello);
    match session
        .io
        .timeout(limits::REFERRAL_CONNECT, connecting)
        .await
    {
        Ok(Handshake::Welcome(connection)) => Ok(*connection),
        Ok(Handshake::Refused(failure)) => Err(failure.message),
        Ok(Handshake::Unreachable(why)) => Err(why),
        Ok(Handshake::NotLeader(_)) => Err("unexpected handshake reply".to_owned()),
        Err(elapsed) => Err(elapsed.to_string()),
    }
}

/// Returns the query's own outcome, or else what is wrong with the follower.
async fn run<H: Hooks>(
    session: &Session<H>,
    Referral {
        addr,
        slot,
        request,
    }: Referral,
    out: &mpsc::Sender<Answer>,
    has_pages: &mut bool,
) -> Result<Result<(), Failure>, String> {
    let Connection {
        mut reader,
        mut writer,
        ..
    } = connect(session, &addr).await?;
    let (io, meter, req) = (&session.io, reader.get_ref().meter(), 1);
    let credit = limits::QUERY_WINDOW;
    let mut next = Some(ToNameNode::OpenReferredQuery {
        req,
        request,
        credit,
        slot,
    });
    let mut consumed = 0;
    loop {
        // A running query reports its progress.
        let limit = match *has_pages {
            true => limits::SILENCE_LIMIT,
            false => limits::REFERRAL_SILENCE,
        };
        let exchange = async {
            if let Some(message) = next.take() {
                write_message(&mut writer, &message, &[]).await?;
            }
            read_known_message::<FromNameNode, _>(&mut reader).await
        };
        let read = io.idle_timeout(limit, || meter.received(), exchange).await;
        let read = read
            .map_err(|e| e.to_string())?
            .map_err(|e| e.to_string())?;
        match read.ok_or("the connection was closed")?.0 {
            FromNameNode::QueryPage { page, .. } => {
                let is_last = page.up_to_date;
                (*has_pages, consumed) = (true, consumed + page.cost());
                let _ = out.send(Answer::Page(page)).await;
                if is_last {
                    return Ok(Ok(()));
                }
                if consumed >= limits::QUERY_WINDOW / 4 {
                    let credit = std::mem::take(&mut consumed);
                    next = Some(ToNameNode::QueryCredit { req, credit });
                }
            }
            FromNameNode::QueryProgress {
                warning: Some(warning),
                ..
            } => {
                let _ = out.send(Answer::Warning(warning)).await;
            }
            // The leader would exceed the same budget.
            FromNameNode::Rows {
                failure: Some(failure),
                ..
            } if *has_pages || failure.errno == errno::EINVAL => {
                return Ok(Err(failure));
            }
            FromNameNode::Rows {
                failure: Some(failure),
                ..
            }
            | FromNameNode::Refused { failure } => {
                return Err(failure.message);
            }
            _ => {}
        }
    }
}
