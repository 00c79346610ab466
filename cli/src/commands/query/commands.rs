//! Backslash commands. The schema commands are queries on the catalog.

use super::execute::{self, Options, Quit, fetch, print, print_lines};
use super::session::Session;
use crate::admin::queries::optional_rows;
use crate::log::note;
use crate::options::parse::sort_key;
use crate::output;
use anyhow::{Context, anyhow, bail};
use boomfs_cli_support::layout::Format;
use boomfs_client::QueryMode;
use boomfs_observer::Definitions;
use boomfs_wire::text::literal;
use clap::ValueEnum;

/// The text of `\?`. Completion takes the command names from it.
pub(crate) const HELP: &str = r"A query starts with ? and ends with ; for example: ? entry(Path, Size: Size), Size > 1MB;
A rule or fact without ? defines a helper for later queries. Tab completes names. Ctrl-C cancels.

\d                 list the stable relations and the materialized views
\d NAME            describe a relation
\dt [PATTERN]      list tables
\dv [PATTERN]      list views
\de [PATTERN]      list events
\df [PATTERN]      list functions
\explain [QUERY]   show the plan of a query, by default the previous one
\why [QUERY]       show the rules and rows behind each result
\whynot [QUERY]    show why there is no result
\watch [QUERY]     show the result and then its changes
\changes [QUERY]   show only the changes
\format FORMAT     print results as table, json or csv
\human [on|off]    show sizes with units and times as dates
\sort [COLUMNS]    sort results, as in \sort Size:desc,Path; no argument resets
\limit [N]         print at most N rows; no argument resets
\timing [on|off]   show how long each query takes
\rules             list the helpers
\reset             remove the helpers
\?                 show this help
\q                 quit
";

impl Session<'_> {
    /// Runs a line that starts with a backslash.
    pub(crate) async fn command(&mut self, line: &str) -> anyhow::Result<()> {
        let line = line.trim_end_matches(';');
        let (name, argument) = line.split_once(char::is_whitespace).unwrap_or((line, ""));
        let argument = argument.trim();
        match name.trim_start_matches('\\') {
            "q" | "quit" => bail!(Quit),
            "?" | "h" | "help" => print(HELP).await?,
            "d" if argument.is_empty() => self.list("Stable", "").await?,
            "d" if argument.contains(['*', '?', '[']) => self.list("true", argument).await?,
            "d" => self.describe(argument).await?,
            "dt" => self.list("Kind == 'table'", argument).await?,
            "dv" => self.list("Kind == 'view'", argument).await?,
            "de" => {
                self.show(&format!(
                    "? r(Name, Source) :- sys_relation(Name, 'event', Source: Source), {}",
                    named(argument)
                ))
                .await?
            }
            "df" => {
                self.show(&format!(
                    "? sys_function(Name, Arguments, Result), {}",
                    named(argument)
                ))
                .await?
            }
            "explain" => self.run_as(QueryMode::Explain, argument).await?,
            "why" => self.run_as(QueryMode::Why, argument).await?,
            "whynot" | "why-not" => self.run_as(QueryMode::WhyNot, argument).await?,
            "watch" => self.run_as(QueryMode::Watch, argument).await?,
            "changes" => self.run_as(QueryMode::Changes, argument).await?,
            "format" => {
                self.options.format = Format::from_str(argument, true)
                    .ok()
                    .context("\\format takes table, json or csv")?
            }
            "human" => self.options.human = self.switch(name, argument, self.options.human)?,
            "timing" => self.timing = self.switch(name, argument, self.timing)?,
            "sort" => {
                let keys: Result<_, String> =
                    argument.split_terminator(',').map(sort_key).collect();
                self.options.order = keys.map_err(|why| anyhow!("\\sort: {why}"))?;
            }
            "limit" if argument.is_empty() => self.options.limit = None,
            "limit" => {
                self.options.limit =
                    Some(argument.parse().context("\\limit takes a number of rows")?)
            }
            "rules" => {
                let lines = self.helpers.lines().filter(|line| !line.is_empty());
                print_lines(&lines.map(str::to_owned).collect::<Vec<_>>()).await?;
            }
            "reset" => self.helpers.retain(|c| c == '\n' && !self.interactive),
            _ => bail!(
                "unknown command {}; \\? lists the commands",
                output::plain(name)
            ),
        }
        Ok(())
    }

    fn switch(&self, name: &str, argument: &str, current: bool) -> anyhow::Result<bool> {
        let on = match argument {
            "" => !current,
            "on" => true,
            "off" => false,
            _ => bail!("{name} takes on or off"),
        };
        if self.interactive {
            note!("{name} is {}.", if on { "on" } else { "off" });
        }
        Ok(on)
    }

    async fn run_as(&mut self, mode: QueryMode, query: &str) -> anyhow::Result<()> {
        let text = match query {
            "" => self
                .last
                .clone()
                .context("there is no previous query; write one after the command")?,
            _ => self.helpers.clone() + query,
        };
        self.query(text, mode).await
    }

    /// Prints a catalog query, to which the user's helpers, order and limit do not apply.
    async fn show(&self, query: &str) -> anyhow::Result<()> {
        let options = Options {
            format: self.options.format,
            ..Options::default()
        };
        execute::run(&execute::any_partition(self.client).await?, query, &options).await
    }

    async fn list(&self, condition: &str, pattern: &str) -> anyhow::Result<()> {
        let mut query = "listed(Name, Kind, Stable, Description) :- sys_relation(Name, Kind, _, Stable, Description);"
            .to_owned();
        for name in self.view_names().await? {
            let name = literal(name.as_bytes());
            query += &format!("listed({name}, 'view', true, 'Materialized view.');");
        }
        query += "? r(Name, Kind, Description) :- listed(Name, Kind, Stable, Description)";
        self.show(&format!("{query}, {condition}, {}", named(pattern)))
            .await
    }

    async fn view_names(&self) -> anyhow::Result<Vec<String>> {
        let root = execute::any_partition(self.client).await?;
        let rows: Vec<(String,)> =
            optional_rows(&root, "? r(Name) :- materialized_view(Name);").await?;
        Ok(rows.into_iter().map(|(name,)| name).collect())
    }

    async fn describe_view(&self, name: &str) -> anyhow::Result<()> {
        let views = Definitions::read(&execute::any_partition(self.client).await?, "").await?;
        let (text, columns) = views
            .describe(name)
            .with_context(|| format!("the view {name} has been dropped"))?;
        let columns = columns.map_err(|why| anyhow!("the view {name} has failed: {why}"))?;
        let row = |(at, (column, ty))| format!("[{at}, '{column}', '{ty}']");
        let rows = Vec::from_iter(columns.into_iter().enumerate().map(row)).join(", ");
        let query = format!(
            "? r(Position, Column, Type, Key: false, Description: '') :- [Position, Column, Type] in [{rows}]"
        );
        if self.options.format != Format::Table {
            return self.show(&query).await;
        }
        print_lines(&[format!("materialized view {name}")]).await?;
        self.show(&query).await?;
        print_lines(&Vec::from_iter(text.lines().map(str::to_owned))).await
    }

    async fn describe(&self, relation: &str) -> anyhow::Result<()> {
        if self.view_names().await?.iter().any(|name| name == relation) {
            return self.describe_view(relation).await;
        }
        let name = literal(relation.as_bytes());
        let found = fetch(self.client, &format!("? sys_relation({name})"))
            .await?
            .concat();
        let [_, kind, storage, stable, description, ..] = found.as_slice() else {
            bail!("there is no relation {name}; \\d, \\dt, \\dv and \\de list them");
        };
        let columns = format!(
            "? r(Position, Column, Type, Key: Keys > 0, Description) :-
                sys_column({name}, Position, Column, Type, Description),
                Keys := count<*> {{ sys_key({name}, Position) }}"
        );
        if self.options.format != Format::Table {
            return self.show(&columns).await;
        }
        let stability = if stable == "true" {
            "stable"
        } else {
            "internal"
        };
        print_lines(&[format!(
            "{kind} {relation} ({stability}, storage: {storage}). {description}"
        )])
        .await?;
        self.show(&columns).await?;
        let rules =
            format!("? r(Source + ': ' + Text) :- sys_rule(_, {name}, 'derive', Source, Text)");
        print_lines(&fetch(self.client, &rules).await?.concat()).await
    }
}

/// The condition that `Name` matches a pattern, if there is one.
fn named(pattern: &str) -> String {
    let pattern = if pattern.is_empty() { "*" } else { pattern };
    format!("glob(Name, {})", literal(pattern.as_bytes()))
}
