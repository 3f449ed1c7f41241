//! Forwards the log lines of simulated processes to the trace as notes.

use std::fmt::{Debug, Write};

use pyralog_runtime::sim;
use tracing::field::{Field, Visit};
use tracing::level_filters::LevelFilter;
use tracing::span::{Attributes, Id, Record};
use tracing::subscriber::set_global_default;
use tracing::{Event, Level, Metadata, Subscriber};

/// Installs a subscriber that adds every log line at INFO or above to the trace of the logging thread's simulation.
///
/// Notes are part of the trace, but do not affect its hash.
pub(crate) fn notes_from_tracing() {
    // An error means that the subscriber is already installed.
    set_global_default(NoteSubscriber).ok();
}

/// A subscriber that turns log events into notes. It ignores spans, because spans identify only the node and the
/// core, which a note already shows.
struct NoteSubscriber;

impl Subscriber for NoteSubscriber {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.is_event() && *metadata.level() <= Level::INFO
    }

    fn max_level_hint(&self) -> Option<LevelFilter> {
        Some(LevelFilter::INFO)
    }

    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}

    fn record_follows_from(&self, _: &Id, _: &Id) {}

    fn event(&self, event: &Event<'_>) {
        sim::note(line(event));
    }

    fn enter(&self, _: &Id) {}

    fn exit(&self, _: &Id) {}
}

/// Formats a log event as one line, such as `WARN log::recovery_file: segment header repaired path=/data/…`.
fn line(event: &Event<'_>) -> String {
    let metadata = event.metadata();
    let mut words = LogLineParts::default();
    event.record(&mut words);
    let target = metadata.target().trim_start_matches("pyralog_");
    format!("{} {target}: {}{}", metadata.level(), words.message, words.fields)
}

/// The message and the fields of a log line.
#[derive(Default)]
struct LogLineParts {
    message: String,
    fields: String,
}

impl LogLineParts {
    fn put(&mut self, field: &Field, value: std::fmt::Arguments<'_>) {
        let written = match field.name() {
            "message" => self.message.write_fmt(value),
            name => write!(self.fields, " {name}={value}"),
        };
        written.expect("writing to a string cannot fail");
    }
}

impl Visit for LogLineParts {
    fn record_str(&mut self, field: &Field, value: &str) {
        self.put(field, format_args!("{value}"));
    }

    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        self.put(field, format_args!("{value:?}"));
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;

    thread_local! {
        static CAPTURED: RefCell<Vec<String>> = const { RefCell::new(Vec::new()) };
    }

    /// A subscriber that captures the lines that [`NoteSubscriber`] would record, because this test has no simulation.
    struct CapturingSubscriber;

    impl Subscriber for CapturingSubscriber {
        fn enabled(&self, metadata: &Metadata<'_>) -> bool {
            NoteSubscriber.enabled(metadata)
        }

        fn new_span(&self, span: &Attributes<'_>) -> Id {
            NoteSubscriber.new_span(span)
        }

        fn record(&self, _: &Id, _: &Record<'_>) {}

        fn record_follows_from(&self, _: &Id, _: &Id) {}

        fn event(&self, event: &Event<'_>) {
            CAPTURED.with_borrow_mut(|heard| heard.push(line(event)));
        }

        fn enter(&self, _: &Id) {}

        fn exit(&self, _: &Id) {}
    }

    #[test]
    fn a_note_has_level_place_message_and_fields() {
        tracing::subscriber::with_default(CapturingSubscriber, || {
            let path = std::path::Path::new("/data/a");
            tracing::warn!(path = %path.display(), taken = 3, name = "x", "not {}", "written");
            tracing::debug!("of no interest");
            tracing::error!(target: "pyralog_log::a", "poisoned");
        });
        let here = module_path!().trim_start_matches("pyralog_").to_owned();
        let expected = [
            format!("WARN {here}: not written path=/data/a taken=3 name=x"),
            "ERROR log::a: poisoned".to_owned(),
        ];
        assert_eq!(CAPTURED.take(), expected);
    }
}
