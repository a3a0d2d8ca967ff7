//! Delivers client warnings as plain messages to applications that do not use `tracing`. The CLI writes them to stderr,
//! and the Python package passes them to `logging`.

use std::fmt::{self, Write};

use strandline_common::log_levels;
use tracing::field::{Field, Visit};
use tracing::level_filters::LevelFilter;
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Level, Metadata, Subscriber};

/// The level of a log line.
#[derive(Debug, Clone, Copy)]
pub enum LogSeverity {
    /// The client is waiting or retrying, or may not behave as intended.
    Warning,
    /// Records were lost.
    Error,
}

/// Passes every warning of the clients to a function, on the thread that logs it: the function must not block.
#[derive(Debug)]
pub struct WarningLogSubscriber(pub fn(LogSeverity, String));

impl WarningLogSubscriber {
    /// Installs a global subscriber that passes client warnings to `show`, unless the process already has a `tracing`
    /// subscriber.
    pub fn show(show: fn(LogSeverity, String)) {
        let _ = tracing::subscriber::set_global_default(WarningLogSubscriber(show));
    }
}

impl Subscriber for WarningLogSubscriber {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        *metadata.level() <= Level::WARN && log_levels::is_client(metadata.target())
    }

    fn max_level_hint(&self) -> Option<LevelFilter> {
        Some(LevelFilter::WARN)
    }

    fn event(&self, event: &Event<'_>) {
        let (severity, message) = describe_event(event);
        (self.0)(severity, message);
    }

    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}

    fn record_follows_from(&self, _: &Id, _: &Id) {}

    fn enter(&self, _: &Id) {}

    fn exit(&self, _: &Id) {}
}

/// Returns the level of a warning or error, and its message with its fields.
pub fn describe_event(event: &Event<'_>) -> (LogSeverity, String) {
    let mut visitor = LogMessageVisitor::default();
    event.record(&mut visitor);
    let severity = if *event.metadata().level() == Level::ERROR { LogSeverity::Error } else { LogSeverity::Warning };
    (severity, visitor.message + &visitor.fields)
}

/// The message, followed by the other fields.
#[derive(Default)]
struct LogMessageVisitor {
    message: String,
    fields: String,
}

impl Visit for LogMessageVisitor {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        let _ = match field.name() {
            "message" => write!(self.message, "{value:?}"),
            "error" => write!(self.fields, ": {value:?}"),
            name => write!(self.fields, ", {name} {value:?}"),
        };
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use super::*;

    static SHOWN: Mutex<Vec<String>> = Mutex::new(Vec::new());

    #[test]
    fn only_warnings_are_shown_with_their_fields() {
        let notices = WarningLogSubscriber(|_, message| SHOWN.lock().unwrap().push(message));
        tracing::subscriber::with_default(notices, || {
            tracing::debug!("a detail");
            tracing::warn!(group = "g", error = %"refused", "no commit");
        });
        assert_eq!(*SHOWN.lock().unwrap(), ["no commit, group \"g\": refused"]);
    }
}
