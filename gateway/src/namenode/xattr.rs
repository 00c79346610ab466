//! Extended attributes. HDFS clients can use the `user` and `trusted` namespaces, as on HDFS.

use super::call::Call;
use crate::exception::{Exception, Result, class};
use crate::proto::namenode::{GetXattrs, SetXattr, Text, Xattr, Xattrs};
use boomfs_client::{Caller, Op, Xattr as Value};

/// The prefix of the attributes in which the gateway keeps settings of HDFS.
const INTERNAL: &str = "trusted.hdfs.";
/// The prefix of each [`Xattr::namespace`].
pub(crate) const NAMESPACES: [&str; 2] = ["user.", "trusted."];
/// [`SetXattr::flags`].
pub(crate) const CREATE: u32 = 1;
pub(crate) const REPLACE: u32 = 2;

fn full_name(xattr: &Xattr) -> Result<String> {
    let prefix = usize::try_from(xattr.namespace)
        .ok()
        .and_then(|at| NAMESPACES.get(at));
    let denied = || {
        Exception::new(
            class::ACCESS,
            format!(
                "attribute {} must be in the user or trusted namespace",
                xattr.name
            ),
        )
    };
    Ok(format!("{}{}", prefix.ok_or_else(denied)?, xattr.name))
}

async fn store(
    call: &Call<'_>,
    request: &SetXattr,
    value: Option<Vec<u8>>,
    there: Option<bool>,
) -> Result<()> {
    let set = async {
        let (ino, name) = (
            call.resolve(&request.path).await?.ino,
            full_name(&request.xattr)?.into(),
        );
        Ok(Op::SetXattr {
            ino,
            name,
            value: value.map(Value::Bytes),
            there,
        })
    };
    match call.prepared_once(&request.path, set).await {
        Err(error) if error.class == class::EXISTS => Err(error.into_class(class::IO)),
        result => result.map(drop),
    }
}

pub(crate) async fn set(call: &Call<'_>, request: &SetXattr) -> Result<()> {
    let there = match request.flags {
        CREATE => Some(false),
        REPLACE => Some(true),
        _ => None,
    };
    store(
        call,
        request,
        Some(request.xattr.value.clone().unwrap_or_default()),
        there,
    )
    .await
}

pub(crate) async fn remove(call: &Call<'_>, request: &SetXattr) -> Result<()> {
    store(call, request, None, Some(true)).await
}

/// The attributes that the user may see.
async fn all(call: &Call<'_>, path: &str) -> Result<Vec<Xattr>> {
    let ino = call.resolve(path).await?.ino;
    call.check_access(path, ino, 0o4).await?;
    let root = Caller::CHECKED;
    let caller = if call.user.is_superuser {
        &root
    } else {
        call.caller()
    };
    let stored = call.about(path, call.context.reader.xattrs(caller, ino).await)?;
    let shown = |(name, value): (Vec<u8>, Value)| {
        let name = String::from_utf8(name)
            .ok()
            .filter(|name| !name.starts_with(INTERNAL))?;
        let Value::Bytes(value) = value else {
            return None;
        };
        let (namespace, name) = (0..)
            .zip(NAMESPACES)
            .find_map(|(number, prefix)| Some((number, name.strip_prefix(prefix)?)))?;
        Some(Xattr {
            namespace,
            name: name.to_owned(),
            value: Some(value),
        })
    };
    Ok(stored.into_iter().filter_map(shown).collect())
}

pub(crate) async fn get(call: &Call<'_>, GetXattrs { path, wanted }: &GetXattrs) -> Result<Xattrs> {
    let all = all(call, path).await?;
    let find = |wanted: &Xattr| {
        let found = all
            .iter()
            .find(|has| (has.namespace, &has.name) == (wanted.namespace, &wanted.name));
        let why = || {
            format!(
                "At least one of the attributes provided was not found: {} on {path}",
                wanted.name
            )
        };
        found
            .cloned()
            .ok_or_else(|| Exception::new(class::IO, why()))
    };
    let xattrs = match wanted.is_empty() {
        true => all,
        false => wanted.iter().map(find).collect::<Result<_>>()?,
    };
    Ok(Xattrs { xattrs })
}

pub(crate) async fn list(call: &Call<'_>, Text { text: path }: &Text) -> Result<Xattrs> {
    let names = all(call, path).await?.into_iter().map(|xattr| Xattr {
        value: None,
        ..xattr
    });
    Ok(Xattrs {
        xattrs: names.collect(),
    })
}
