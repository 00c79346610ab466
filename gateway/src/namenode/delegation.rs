//! Issuing, renewing and cancelling delegation tokens (`namenode/rules/ops/hdfs/delegation_tokens.olg`).

use super::call::Call;
use crate::accounts::foreign_token;
use crate::exception::{Exception, Result, class, unexpected};
use crate::proto::namenode::{Number, OneToken, Text};
use crate::proto::rpc::Token;
use crate::tokens;
use boomfs_client::{Answer, Caller, Op, errno};

async fn run(call: &Call<'_>, op: Op) -> Result<Answer> {
    let result = call.context.client.command(&Caller::CHECKED, op).await;
    result.map_err(|error| match Exception::from(error) {
        error if error.errno == errno::ENOENT => error.into_class(class::INVALID_TOKEN),
        error => error,
    })
}

/// A client that only claims its name needs no token and gets none, as from HDFS without Kerberos.
pub(crate) async fn issue(call: &Call<'_>, Text { text: renewer }: &Text) -> Result<OneToken> {
    let Some(parent) = &call.user.credential else {
        return Ok(OneToken::default());
    };
    let account = &call.user.account.name;
    let op = Op::IssueDelegationToken {
        parent: parent.id,
        account: account.clone(),
        renewer: renewer.clone(),
    };
    let issued = match run(call, op).await {
        Ok(Answer::Credential(issued)) => issued,
        Ok(_) => return Err(unexpected()),
        // Until the upgrade is finished, jobs use the client's own token.
        Err(error) if error.errno == errno::EOPNOTSUPP => return Ok(OneToken::default()),
        Err(error) => return Err(error),
    };
    let real_user = if parent.account.name == *account {
        ""
    } else {
        &parent.account.name
    };
    let token = Token {
        identifier: tokens::requested_identifier(
            &issued,
            renewer,
            real_user,
            call.context.now_ms(),
        ),
        password: issued.secrets.ok_or_else(unexpected)?.password.to_vec(),
        kind: tokens::HDFS.to_owned(),
        service: String::new(),
    };
    Ok(OneToken { token: Some(token) })
}

async fn verify(call: &Call<'_>, request: &OneToken) -> Result<(u64, String)> {
    let token = request.token.as_ref().ok_or_else(foreign_token)?;
    Ok((
        call.context.accounts.verify(token).await?,
        call.user.account.name.clone(),
    ))
}

/// Returns the new expiry in milliseconds.
pub(crate) async fn renew(call: &Call<'_>, request: &OneToken) -> Result<Number> {
    let (id, user) = verify(call, request).await?;
    match run(call, Op::RenewDelegationToken { id, user }).await? {
        Answer::Time(until_ns) => Ok(Number {
            value: until_ns.unsigned_abs() / 1_000_000,
        }),
        _ => Err(unexpected()),
    }
}

pub(crate) async fn cancel(call: &Call<'_>, request: &OneToken) -> Result<()> {
    let (id, user) = verify(call, request).await?;
    run(call, Op::CancelDelegationToken { id, user }).await?;
    call.context.accounts.forget_credential(id);
    Ok(())
}
