//! Shows the progress of schema inference on a terminal.

use std::sync::Arc;
use std::time::Duration;

use indicatif::{ProgressBar, ProgressStyle};
use pyralog_engine::session::ProgressListener;
use pyralog_query::output::plain;

/// The time after which the bar appears. Most inferences end sooner.
const DELAY: Duration = Duration::from_millis(500);

/// Returns a listener that draws a bar on standard error, if that is a terminal.
pub(crate) fn listener() -> ProgressListener {
    let template = ProgressStyle::with_template(
        "inferring the types of {msg} {wide_bar} {percent} %, {eta} left",
    );
    let bar = ProgressBar::no_length().with_style(template.expect("the template is valid"));
    Arc::new(move |table, done, total| {
        if done == total {
            bar.finish_and_clear();
        } else if bar.is_finished() || done == 0 {
            bar.reset();
        } else if bar.elapsed() > DELAY {
            bar.set_message(plain(table));
            bar.set_length(total);
            bar.set_position(done);
        }
    })
}
