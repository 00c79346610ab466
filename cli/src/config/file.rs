//! Finds and reads the TOML configuration file.

use super::setting::Setting;
use crate::errors::usage;
use boomfs_io::keyring;
use clap::Command;
use std::path::{Path, PathBuf};
use toml::de::{DeTable, DeValue};

/// The commands that have a section.
const SECTIONS: [&str; 5] = ["namenode", "datanode", "mount", "gateway", "observer"];

/// The file in `BOOMFS_CONFIG`, or with `search` the first that exists in the standard locations.
pub(crate) fn locate(search: bool) -> Option<PathBuf> {
    match boomfs_io::text::variable("BOOMFS_CONFIG") {
        Some(path) => (!path.is_empty()).then(|| path.into()),
        None => [keyring::default_dir(), "/etc/boomfs".into()]
            .into_iter()
            .map(|dir| dir.join("boomfs.toml"))
            .find(|path| search && path.exists()),
    }
}

/// Reads and validates all settings. Those of sections come first, because they override top-level keys.
pub(crate) fn read(root: &Command, path: &Path) -> anyhow::Result<Vec<Setting>> {
    let shown = path.display();
    let text = boomfs_io::text::read(path)
        .map_err(|why| usage(format!("cannot read configuration file {shown}: {why}")))?;
    let error = |offset: usize, why: &str| {
        let line = 1 + text
            .bytes()
            .take(offset)
            .filter(|byte| *byte == b'\n')
            .count();
        usage(format!("{shown}:{line}: {why}"))
    };
    let table = DeTable::parse(&text).map_err(|why| {
        error(
            why.span().unwrap_or_default().start,
            &format!("invalid TOML: {}", why.message()),
        )
    })?;
    let mut entries = Vec::new();
    for (key, value) in table.get_ref() {
        let name: &str = key.get_ref();
        match value.get_ref() {
            DeValue::Table(section) if SECTIONS.contains(&name) => {
                let command = root.find_subcommand(name);
                entries.extend(section.iter().map(|(key, value)| (command, key, value)));
            }
            DeValue::Table(_) => {
                let why = format!(
                    "unknown section {name:?}; valid sections: {}",
                    SECTIONS.join(", ")
                );
                return Err(error(key.span().start, &why));
            }
            _ => entries.push((None, key, value)),
        }
    }
    entries.sort_by_key(|(section, key, _)| (section.is_none(), key.span().start));
    let base = path.parent().unwrap_or(path);
    let mut settings: Vec<Setting> = Vec::new();
    for (section, key, value) in entries {
        let (name, offset) = (key.get_ref(), key.span().start);
        let new = values(value.get_ref())
            .ok_or_else(|| format!("{name} must be a string, number, boolean or list"))
            .and_then(|values| Setting::parse(section, name, &values, base))
            .map_err(|why| error(offset, &why))?;
        if settings
            .iter()
            .any(|old| old.section == new.section && old.id() == new.id())
        {
            return Err(error(
                offset,
                &format!("{name} is already set under another spelling"),
            ));
        }
        settings.push(new);
    }
    Ok(settings)
}

fn values(value: &DeValue<'_>) -> Option<Vec<String>> {
    match value {
        DeValue::Array(items) => items.iter().map(|item| scalar(item.get_ref())).collect(),
        value => Some(vec![scalar(value)?]),
    }
}

fn scalar(value: &DeValue<'_>) -> Option<String> {
    Some(match value {
        DeValue::String(text) => text.to_string(),
        DeValue::Integer(n) => i128::from_str_radix(n.as_str(), n.radix())
            .ok()?
            .to_string(),
        DeValue::Float(number) => number.as_str().to_owned(),
        DeValue::Boolean(on) => on.to_string(),
        _ => return None,
    })
}
