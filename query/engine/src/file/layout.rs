//! Applies the options and the columns of an external table to its text files.
//!
//! A query on a path guesses the layout of a file. A table states most of it, and a row that does not fit is an error.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::io;

use datafusion::arrow::datatypes::Field;
use datafusion::arrow::datatypes::Fields;
use datafusion::common::config::CsvOptions;
use datafusion::common::parsers::CompressionTypeVariant;
use datafusion::common::{Result, plan_err};
use datafusion::datasource::file_format::file_compression_type::FileCompressionType;
use datafusion::functions::regex::compile_regex;
use pyralog_text::Stream;
use pyralog_values::{Category, Environment, Type, text};

use super::cells::{NO_DELIMITER, Row, RowSyntax, is_code, starts_with_date};
use super::dialect::{Dialect, Sample, TITLE, preamble};
use super::notation::{self, ColumnFormat, Notation, is_number};
use super::options::ReadOptions;
use super::text::{SyntaxError, Window};

const READ_AS_DATA: &str = "the first row has values, and is read as data: state the OPTIONS ('format.has_header' 'false') or 'true'";
const READ_AS_HEADER: &str = "the first row is skipped as a header, but may be data: state the OPTIONS ('format.has_header' 'true') or 'false'";

/// What an external table states about its text files.
#[derive(Clone, Debug)]
pub(super) struct Layout {
    pub(super) compression: CompressionTypeVariant,
    /// The options of delimited text, or `None` for JSON.
    pub(super) csv: Option<CsvOptions>,
    pub(super) states_delimiter: bool,
    /// The columns in the files. There are none while they are inferred.
    pub(super) columns: Fields,
    pub(super) is_declared: bool,
    /// The columns whose values come from the names of directories, even if the files have them too.
    pub(super) partitions: Vec<String>,
}

type CellTest = dyn Fn(&str) -> bool + Send;

/// The rules for the rows of one file of a table.
pub(super) struct RowRules {
    width: usize,
    allows_short_rows: bool,
    is_null: Option<Box<CellTest>>,
}

impl Layout {
    /// Fails if an option is invalid.
    pub(super) fn check(&self) -> Result<()> {
        let Some(csv) = &self.csv else { return Ok(()) };
        let signs = [Some(csv.delimiter), Some(csv.quote), csv.escape, csv.terminator, csv.comment];
        if !signs.iter().flatten().all(u8::is_ascii) {
            return plan_err!(
                "the delimiter and the other special characters of CSV must be ASCII"
            );
        } else if null_test(csv).is_err() {
            return plan_err!("format.null_regex is not a valid regular expression");
        }
        Ok(())
    }

    /// Decompresses the formats that are not detected.
    pub(super) fn decompress(&self, input: Stream) -> io::Result<Stream> {
        match self.compression {
            CompressionTypeVariant::BZIP2 | CompressionTypeVariant::XZ => {
                Ok(FileCompressionType::from(self.compression).convert_read(input)?)
            }
            _ => Ok(input),
        }
    }

    /// Returns the dialect of a file, whose header has the names of the table. Returns `None` if the first row is not loaded yet.
    pub(super) fn dialect(
        &self,
        csv: &CsvOptions,
        window: Window<'_>,
        (file, options): (&str, &ReadOptions),
    ) -> Result<Option<Dialect>, SyntaxError> {
        let (mut syntax, top) = self.syntax(csv, window);
        let start = self.after_title(csv, &Sample::new(syntax, window, top)).unwrap_or(top);
        let error = |message| SyntaxError { at: start, message };
        let is_null = null_test(csv).map_err(|it| error(it.to_string()))?;
        let first = syntax.row(window, start)?;
        if first.is_none() && !window.is_last {
            return Ok(None);
        }
        let cells = first.iter().flat_map(|it| &it.cells);
        let mut header: Vec<String> = cells.map(|it| it.trim().to_owned()).collect();
        let (has_header, doubt) = match csv.has_header {
            _ if first.is_none() => (false, None),
            Some(stated) => (stated, None),
            None => self.guess_header(&header, is_null.as_deref()),
        };
        if let Some([_, later @ ..]) =
            first.as_ref().map(|it| &it.cells[..]).filter(|_| has_header && !self.states_delimiter)
        {
            syntax.is_padded = !later.is_empty() && later.iter().all(|it| it.starts_with(' '));
        }
        if !has_header && self.is_declared {
            header = self.names();
        } else if !has_header {
            header = (1..=header.len()).map(|it| format!("column_{it}")).collect();
        } else if self.is_declared {
            header = self.declared_names(header, file, options).map_err(error)?;
        } else if self.columns.is_empty() {
            options.compare_header(file, &header);
        } else {
            self.check_inferred_names(&header, file, options).map_err(error)?;
        }
        let rules = RowRules {
            width: header.len(),
            allows_short_rows: csv.truncated_rows == Some(true),
            is_null,
        };
        let data_start = first.filter(|_| has_header).map_or(start, |it| it.end);
        let columns = if self.columns.is_empty() {
            rules.plain_formats(Sample::new(syntax, window, data_start).rows, syntax.delimiter)
        } else {
            let is_typed = |name| self.columns.find(name).is_some_and(|it| !is_text(it.1));
            let format = |is_numeric| ColumnFormat { is_numeric, ..ColumnFormat::default() };
            header.iter().map(|it| format(is_typed(it))).collect()
        };
        Ok(Some(Dialect {
            syntax,
            header,
            has_trailing_delimiter: false,
            data_start,
            columns,
            has_numbers: true,
            doubts: doubt.into_iter().chain((start != top).then_some(TITLE)).collect(),
            rules: Some(rules),
        }))
    }

    fn names(&self) -> Vec<String> {
        self.columns.iter().map(|it| it.name().clone()).collect()
    }

    /// Returns the syntax of a file, and the offset of its first row. Only a file that the defaults do not fit gets other ones.
    pub(super) fn syntax(&self, csv: &CsvOptions, window: Window<'_>) -> (RowSyntax, usize) {
        let mut syntax = RowSyntax {
            delimiter: csv.delimiter,
            quote: csv.quote,
            escape: csv.escape,
            terminator: csv.terminator.filter(|it| !b"\r\n".contains(it)),
            comment: csv.comment,
            is_padded: false,
        };
        let has_one_column =
            self.columns.len() == 1 || self.columns.is_empty() && csv.has_header == Some(false);
        let (stated, start) = if has_one_column { (None, 0) } else { preamble(window) };
        let is_split = |it: Row<'_>| it.cells.len() > 1 && !it.has_stray_quote;
        if !self.states_delimiter
            && !has_one_column
            && (stated.is_some()
                || !syntax.row(window, start).is_ok_and(|it| it.is_some_and(is_split)))
            && let Some(detected) = Dialect::detect(window, "csv")
            && detected.syntax.delimiter != NO_DELIMITER
            && let sample = Sample::new(detected.syntax, window, start)
            && (stated.is_some() || sample.matches > 1 || sample.rows.len() == 1)
        {
            syntax.delimiter = detected.syntax.delimiter;
        }
        let escaped = RowSyntax { escape: csv.escape.or(Some(b'\\')), ..syntax };
        let needs_escapes = window.text.contains("\\\"") && {
            let [plain, other] = [syntax, escaped].map(|it| Sample::new(it, window, start));
            plain.needs_escape() || other.matches > plain.matches
        };
        (if needs_escapes { escaped } else { syntax }, start)
    }

    /// Returns the offset of the header, if a title precedes it.
    pub(super) fn after_title(&self, csv: &CsvOptions, sample: &Sample<'_>) -> Option<usize> {
        let [.., last, header] = sample.rows.get(..=sample.title_rows())? else { return None };
        // A header may lack one name, as that of an index.
        let first = &sample.rows[0];
        let is_title =
            first.cells.len() != header.cells.len() || first.filled() + 1 < first.cells.len();
        let is_header =
            !self.is_declared || header.cells.iter().any(|it| self.position(it).is_some());
        let may_have_title = csv.has_header != Some(false) && self.columns.len() != 1;
        (may_have_title && is_title && is_header).then_some(last.end)
    }

    /// Returns whether the first row is a header, and the warning if that is uncertain. The default is that it is one.
    fn guess_header(
        &self,
        cells: &[String],
        is_null: Option<&CellTest>,
    ) -> (bool, Option<&'static str>) {
        let is_value = |it: &str| {
            is_number(it)
                || is_code(it)
                || starts_with_date(it.as_bytes())
                || is_null.is_some_and(|test| test(it))
        };
        if !self.is_declared {
            return (true, cells.iter().any(|it| is_value(it)).then_some(READ_AS_HEADER));
        }
        let named: BTreeSet<_> = cells.iter().filter_map(|it| self.position(it)).collect();
        if named.len() == self.columns.len() {
            return (true, None);
        }
        // The name of a column can be a year, and those after a known name can be any numbers.
        let (mut follows_name, mut may_be_data, mut is_header) = (false, false, false);
        for (cell, column) in cells.iter().zip(&self.columns).filter(|it| !it.0.is_empty()) {
            let fits =
                || text::parse(&Type::of_field(column), cell, &Environment::default()).is_ok();
            if self.position(cell).is_some() {
                (follows_name, is_header) = (true, is_header || !is_text(column));
            } else if !is_value(cell) && (is_text(column) || !fits()) {
                is_header |= !is_text(column);
            } else if follows_name || is_header || matches!(cell.parse(), Ok(1900..=2100_u16)) {
                may_be_data = true;
            } else {
                return (false, Some(READ_AS_DATA));
            }
        }
        (true, (!is_header && (may_be_data || named.is_empty())).then_some(READ_AS_HEADER))
    }

    /// Returns the position of the declared column that a header names, as `Order ID` names `order_id`.
    fn position(&self, name: &str) -> Option<usize> {
        let key = |it: &str| it.to_lowercase().replace([' ', '_', '-'], "");
        let alike = || self.columns.iter().position(|it| key(it.name()) == key(name));
        self.columns.find(name).map(|it| it.0).or_else(alike)
    }

    /// Compares the header of a file with the inferred columns, which a later file may not have.
    fn check_inferred_names(
        &self,
        header: &[String],
        file: &str,
        options: &ReadOptions,
    ) -> Result<(), String> {
        let new: Vec<_> =
            header.iter().filter(|it| !it.is_empty() && self.columns.find(it).is_none()).collect();
        if new.len() == header.len() {
            return Err("the header has none of the columns of the table".to_owned());
        }
        let warning =
            |it| format!("{file}: `{it}` is not a column of the table: create the table again");
        options.warn(new.into_iter().filter(|it| !self.partitions.contains(it)).map(warning));
        Ok(())
    }

    /// Matches a header with the declared columns: by name if one has all names of the other, and otherwise by position.
    fn declared_names(
        &self,
        header: Vec<String>,
        file: &str,
        options: &ReadOptions,
    ) -> Result<Vec<String>, String> {
        // An exact name takes precedence over a similar one.
        let position = |name: &String| {
            self.position(name).filter(|at| {
                self.columns[*at].name() == name || !header.contains(self.columns[*at].name())
            })
        };
        let positions: Vec<_> = header.iter().map(position).collect();
        let shared = positions.iter().flatten().collect::<BTreeSet<_>>().len();
        let is_truncated = self.csv.as_ref().is_some_and(|it| it.truncated_rows == Some(true))
            && (0..).zip(&positions).all(|(at, it)| *it == Some(at));
        if !is_truncated && (shared == header.len() || shared == self.columns.len()) {
            let missing = (0..).zip(&self.columns).filter(|it| !positions.contains(&Some(it.0)));
            options.warn(missing.map(|it| {
                format!("{file}: `{}` is null, because the header lacks it", it.1.name())
            }));
            let name = |(own, at): (String, Option<usize>)| {
                at.map_or(own, |at| self.columns[at].name().clone())
            };
            return Ok(header.into_iter().zip(positions).map(name).collect());
        }
        let (_, other) = options.first_header(file, &header);
        let is_moved = |at: usize| {
            let stays = |known: &[String]| known.get(at) == Some(&header[at]);
            positions[at].is_some_and(|it| it != at && !positions[..at].contains(&Some(it)))
                || other.contains(&header[at]) && !stays(&other)
        };
        match (0..header.len()).find(|at| is_moved(*at)) {
            None => Ok(self.names()),
            Some(at) => Err(format!(
                "the header does not have the columns of its table in the same order, as `{}` shows\n\
                 declare the names of the header, or no columns",
                header[at]
            )),
        }
    }
}

impl RowRules {
    /// Returns whether a row of unquoted cells is a blank line. Spaces are a value if the file has a single column.
    pub(super) fn is_blank(&self, row: &Row<'_>) -> bool {
        matches!(&row.cells[..], [only] if only.is_empty() || self.width > 1 && only.trim().is_empty())
    }

    /// Empties the cells that stand for null. Fails if the row does not have a cell for each column.
    pub(super) fn apply(&self, row: &mut Row<'_>) -> Result<(), String> {
        let (count, width) = (row.cells.len(), self.width);
        if count < width && !self.allows_short_rows {
            return Err(format!(
                "the row has only {count} of {width} cells\n\
                 set 'format.delimiter', or add OPTIONS ('format.truncated_rows' 'true') to read the others as null"
            ));
        } else if row.cells.iter().skip(width).any(|it| !it.is_empty()) {
            return Err(format!(
                "the row has {count} cells instead of {width}\n\
                 quote the cells that contain the delimiter; if the file has a title, query its path instead"
            ));
        }
        if let Some(is_null) = &self.is_null {
            row.cells.iter_mut().filter(|it| is_null(it)).for_each(|it| *it = Cow::Borrowed(""));
        }
        Ok(())
    }

    /// Detects the formats of the columns. Formatted numbers stay text, as in earlier releases.
    fn plain_formats(&self, mut rows: Vec<Row<'_>>, delimiter: u8) -> Vec<ColumnFormat> {
        rows.retain_mut(|it| self.apply(it).is_ok());
        let mut formats = notation::detect(&rows, self.width, delimiter);
        for format in &mut formats {
            format.notation.take_if(|it| *it != Notation::Boolean);
        }
        formats
    }
}

fn is_text(column: &Field) -> bool {
    Type::of_field(column).category() == Category::String
}

/// Returns the test for the whole cells that are null, unless only the empty ones are.
fn null_test(csv: &CsvOptions) -> Result<Option<Box<CellTest>>> {
    let value = csv.null_value.clone();
    let Some(pattern) = &csv.null_regex else {
        return Ok(value.map(|value| Box::new(move |it: &str| it == value) as _));
    };
    let pattern = compile_regex(&format!("^(?:{pattern})$"), None)?;
    Ok(Some(Box::new(move |it| value.as_deref() == Some(it) || pattern.is_match(it))))
}
