//! Arguments of `search`, which stand for a query of `pyralog sql`.

use std::ffi::OsString;
use std::time::Duration;

use clap::Args;
use pyralog_formats::quantity::parse_duration;

use super::SqlArgs;

/// Arguments of `search`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  pyralog search app timeout
  pyralog search app '\"connection refused\" 10.0.0.1 -retry' --since 1h
  pyralog search app 'paymnet~ OR refund*' --field msg --best 10
  pyralog sql 'CREATE INDEX ON app USING inverted (value)'

A search needs no index, and is much faster with one. See docs/models/search.md for the manual.")]
pub(crate) struct SearchArgs {
    /// The log to search
    log: String,
    /// Words that must all occur, "phrases", prefix*, fuzzy~, OR, NOT, -word and parentheses
    #[arg(allow_hyphen_values = true)]
    text: String,
    /// Find any of the words of the text, which has no operators; use it with --best
    #[arg(long)]
    any: bool,
    /// Search this field of JSON values, such as msg or http.path [default: the whole value]
    #[arg(long, short)]
    field: Option<String>,
    /// With english, a word also finds its other forms
    #[arg(long, value_name = "NAME", value_parser = ["default", "english"], default_value = "default")]
    tokenizer: String,
    /// Only records of this most recent period, such as 15m
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    since: Option<Duration>,
    /// Only the newest N matches [default: all, oldest first]
    #[arg(long, value_name = "N", group = "order")]
    last: Option<u32>,
    /// Only the N most relevant matches, with their scores and snippets
    #[arg(long, value_name = "N", group = "order")]
    best: Option<u32>,
    /// Print new matches as they arrive; with --since, after the earlier ones
    #[arg(long, group = "order")]
    follow: bool,
    /// Output format [default: table; json with --json]
    #[arg(long, value_parser = ["table", "json", "csv"])]
    format: Option<String>,
    /// Server address; several addresses are tried in order [default: setting client.servers]
    #[arg(long, short, value_name = "HOST:PORT", value_delimiter = ',')]
    server: Vec<String>,
}

impl SearchArgs {
    fn query(&self) -> String {
        let quoted = |name: &str| format!("\"{}\"", name.replace('"', "\"\""));
        let column = self.field.as_deref().unwrap_or("value").split('.').map(quoted);
        let (column, text) = (column.collect::<Vec<_>>().join("."), self.text.replace('\'', "''"));
        let query = if self.any { format!("any_word('{text}')") } else { format!("'{text}'") };
        let arguments = format!("{column}, {query}, '{}'", self.tokenizer);
        let since = self.since.map_or(String::new(), |period| {
            format!(" AND _time >= now() - INTERVAL '{} milliseconds'", period.as_millis())
        });
        let select = |columns: &str| {
            let log = quoted(&self.log);
            format!(
                "SELECT _partition, _offset, _time, {columns} FROM {log} WHERE match({arguments}){since}"
            )
        };
        let (all, oldest) = (select("value"), "_time, _partition, _offset");
        let newest = "_time DESC, _partition DESC, _offset DESC";
        match (self.best, self.last) {
            (Some(count), _) => {
                let ranked = select(&format!(
                    "bm25({arguments}) AS _score, snippet({arguments}) AS _snippet"
                ));
                format!("{ranked} ORDER BY _score DESC, {newest} LIMIT {count}")
            }
            (_, Some(count)) => {
                format!("SELECT * FROM ({all} ORDER BY {newest} LIMIT {count}) ORDER BY {oldest}")
            }
            _ if self.follow && self.since.is_none() => all,
            _ => format!("{all} ORDER BY {oldest}"),
        }
    }
}

impl From<SearchArgs> for SqlArgs {
    fn from(args: SearchArgs) -> Self {
        let words = (args.server.iter().map(|server| format!("--server={server}")))
            .chain(args.format.iter().map(|format| format!("--format={format}")))
            .chain(args.follow.then(|| "--follow".to_owned()))
            .chain((args.follow && args.since.is_some()).then(|| "--existing".to_owned()))
            .chain([args.query()]);
        Self { words: words.map(OsString::from).collect() }
    }
}
