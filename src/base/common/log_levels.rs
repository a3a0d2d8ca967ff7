//! Process-wide log levels, which can be changed at runtime.
//!
//! A logger is identified by a path, such as `strandline::replica`. Its level is that of the longest configured prefix,
//! or of `root` if none matches. A logger is named after its module: see [`logger_of`].

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, OnceLock};

use parking_lot::{Mutex, RwLock};
use tracing::{Event, Subscriber};
use tracing_subscriber::filter::{LevelFilter, ParseError, Targets, filter_fn};
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::FormatTime;
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields, MakeWriter, time};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::registry::LookupSpan;

/// The logger of all code without a level of its own.
pub const ROOT: &str = "root";

/// The components of this library that emit log messages.
pub const PARTS: &[&str] = &[
    "admin",
    "broker",
    "bucket",
    "client",
    "cluster",
    "common",
    "connection",
    "console",
    "controller",
    "coordinator",
    "iceberg_sink",
    "log",
    "mirror",
    "network",
    "python_source",
    "replica",
    "scan",
    "security",
    "server",
    "snapshot",
    "store",
    "tiered",
];

/// The components that run in a client.
const CLIENT_PARTS: [&str; 5] = ["admin", "client", "connection", "mirror", "network"];

/// Returns the logger of a `tracing` target: `strandline::replica::fetcher` for `strandline_replica::fetcher`.
pub fn logger_of(target: &str) -> String {
    target.strip_prefix("strandline_").map_or_else(|| target.to_owned(), |module| format!("strandline::{module}"))
}

/// Returns whether a `tracing` target belongs to a client.
pub fn is_client(target: &str) -> bool {
    logger_of(target).split("::").nth(1).is_some_and(|part| CLIENT_PARTS.contains(&part))
        && target.starts_with("strandline")
}

/// Silences openraft's log lines, which duplicate our own. A user's directive for openraft overrides this, because the
/// last directive wins.
const QUIET: &str = "openraft=off";

/// A log level, paired with its Kafka name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LoggerLevel(&'static str, LevelFilter);

const LEVELS: [LoggerLevel; 6] = [
    // No message is fatal.
    LoggerLevel("FATAL", LevelFilter::OFF),
    LoggerLevel("ERROR", LevelFilter::ERROR),
    LoggerLevel("WARN", LevelFilter::WARN),
    LoggerLevel("INFO", LevelFilter::INFO),
    LoggerLevel("DEBUG", LevelFilter::DEBUG),
    LoggerLevel("TRACE", LevelFilter::TRACE),
];

/// An unknown log level. Displays as the list of valid names.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct UnknownLevelError(pub String);

impl LoggerLevel {
    /// Returns the level with this name.
    ///
    /// # Errors
    /// `name` is unknown.
    pub fn named(name: &str) -> Result<LoggerLevel, UnknownLevelError> {
        let found = LEVELS.into_iter().find(|level| level.0 == name);
        found.ok_or_else(|| UnknownLevelError(LEVELS.map(|level| level.0).join(", ")))
    }

    /// Returns the level's Kafka name.
    pub fn name(self) -> &'static str {
        self.0
    }

    fn from_filter(filter: LevelFilter) -> LoggerLevel {
        LEVELS.into_iter().find(|level| level.1 == filter).unwrap_or(LEVELS[0])
    }
}

/// The log level configuration of one subscriber.
struct LogLevels {
    /// The directives with which the process was started.
    startup_directives: String,
    /// The levels that were set at runtime.
    overrides: Mutex<BTreeMap<String, LoggerLevel>>,
    /// The effective filter: the startup directives plus the runtime overrides.
    filter: RwLock<Targets>,
}

static LEVELS_OF_THIS_PROCESS: OnceLock<Arc<LogLevels>> = OnceLock::new();

/// Starts logging to stderr with `directives`, such as `info,strandline::replica=debug`. If the process already has a
/// global subscriber, that subscriber is kept, and its levels cannot be changed.
///
/// # Errors
/// A directive is invalid.
pub fn start(directives: &str, has_colours: bool) -> Result<(), ParseError> {
    let levels = LogLevels::new(directives)?;
    if tracing::subscriber::set_global_default(levels.log(std::io::stderr, has_colours)).is_ok() {
        LEVELS_OF_THIS_PROCESS.get_or_init(|| levels);
    }
    Ok(())
}

fn parse(directives: &str) -> Result<Targets, ParseError> {
    directives.split(',').map(str::trim).filter(|part| !part.is_empty()).collect::<Vec<_>>().join(",").parse()
}

/// Formats a log line: time, level, logger, message and fields.
struct LogLineFormatter;

impl<S, N> FormatEvent<S, N> for LogLineFormatter
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
{
    fn format_event(&self, context: &FmtContext<'_, S, N>, mut line: Writer<'_>, event: &Event<'_>) -> fmt::Result {
        let level = *event.metadata().level();
        let logger = logger_of(event.metadata().target());
        let colour = match level {
            tracing::Level::ERROR => "\x1b[31m",
            tracing::Level::WARN => "\x1b[33m",
            tracing::Level::INFO => "\x1b[32m",
            _ => "\x1b[34m",
        };
        let [dim, colour, plain] = if line.has_ansi_escapes() { ["\x1b[2m", colour, "\x1b[0m"] } else { [""; 3] };

        write!(line, "{dim}")?;
        time::SystemTime.format_time(&mut line)?;
        write!(line, "{plain} {colour}{:>5}{plain} {dim}{logger}:{plain} ", level.as_str())?;
        context.format_fields(line.by_ref(), event)?;
        writeln!(line)
    }
}

/// Returns every logger and its level. The map is empty if the application that embeds the broker installed its own
/// subscriber.
pub fn all() -> BTreeMap<String, LoggerLevel> {
    LEVELS_OF_THIS_PROCESS.get().map(|levels| levels.all()).unwrap_or_default()
}

/// Sets the levels of loggers; `None` restores the level with which the process was started.
pub fn set(changes: Vec<(String, Option<LoggerLevel>)>) {
    if let Some(levels) = LEVELS_OF_THIS_PROCESS.get() {
        levels.change(changes);
    }
}

impl LogLevels {
    fn new(directives: &str) -> Result<Arc<LogLevels>, ParseError> {
        let startup_directives = format!("{QUIET},{directives}");
        Ok(Arc::new(LogLevels {
            filter: RwLock::new(parse(&startup_directives)?),
            startup_directives,
            overrides: Mutex::default(),
        }))
    }

    /// Returns a subscriber that filters by these levels.
    fn log<W>(self: &Arc<Self>, writer: W, has_colours: bool) -> impl Subscriber + Send + Sync + use<W>
    where
        W: for<'a> MakeWriter<'a> + Send + Sync + 'static,
    {
        let levels = self.clone();
        // The filter runs once per call site, because `tracing` caches the result.
        let filter = filter_fn(move |metadata| {
            levels.filter.read().would_enable(&logger_of(metadata.target()), metadata.level())
        });
        let lines =
            tracing_subscriber::fmt::layer().with_writer(writer).with_ansi(has_colours).event_format(LogLineFormatter);
        tracing_subscriber::registry().with(lines).with(filter)
    }

    /// Returns each logger's effective level. Runtime overrides take precedence over the startup directives.
    fn all(&self) -> BTreeMap<String, LoggerLevel> {
        // Skip span filters, which are not loggers.
        let directives = self
            .startup_directives
            .split(',')
            .filter(|part| !part.trim().is_empty() && !part.contains(['[', ']', '{', '}']));
        let startup_levels = directives.filter_map(|part| match part.trim().split_once('=') {
            Some((path, level)) => Some((path.to_owned(), LoggerLevel::from_filter(level.parse().ok()?))),
            // A bare level applies to the root logger, and a bare module path enables all of that module's events.
            None => match part.trim().parse::<LevelFilter>() {
                Ok(level) => Some((ROOT.to_owned(), LoggerLevel::from_filter(level))),
                Err(_) => Some((part.trim().to_owned(), LoggerLevel::from_filter(LevelFilter::TRACE))),
            },
        });

        let mut configured: BTreeMap<String, LoggerLevel> =
            BTreeMap::from([(ROOT.to_owned(), LoggerLevel::from_filter(LevelFilter::ERROR))]);
        configured.extend(startup_levels.filter(|(path, _)| !path.is_empty()));
        configured.extend(self.overrides.lock().iter().map(|(path, level)| (path.clone(), *level)));

        // Each Strandline component inherits the level of the longest configured prefix of its path.
        let parts = PARTS.iter().map(|part| format!("strandline::{part}"));
        let mut levels = configured.clone();
        for path in parts {
            let prefixes = configured.iter().filter(|(known, _)| path.starts_with(known.as_str()));
            let level = prefixes.max_by_key(|(known, _)| known.len()).map_or(configured[ROOT], |(_, level)| *level);
            levels.insert(path, level);
        }
        levels
    }

    fn change(&self, changes: Vec<(String, Option<LoggerLevel>)>) {
        let mut overrides = self.overrides.lock();
        for (logger, level) in changes {
            match level {
                Some(level) => overrides.insert(logger, level),
                None => overrides.remove(&logger),
            };
        }

        let directive = |(logger, level): (&String, &LoggerLevel)| match logger.as_str() {
            ROOT => format!(",{}", level.1),
            path => format!(",{path}={}", level.1),
        };
        // The overrides follow the startup directives, so that they take precedence.
        let directives: String = overrides.iter().map(directive).collect();

        // Parsing should succeed: each directive was validated earlier, or consists of a known logger and level.
        if let Ok(filter) = parse(&format!("{}{directives}", self.startup_directives)) {
            *self.filter.write() = filter;
            // Each call site caches whether it is enabled, and would otherwise ignore the new filter.
            tracing::callsite::rebuild_interest_cache();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io;

    use tracing::subscriber::with_default;

    use super::*;

    #[derive(Default)]
    struct Written(Mutex<Vec<u8>>);

    impl io::Write for &Written {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.lock().write(bytes)
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    impl PartialEq<&str> for UnknownLevelError {
        fn eq(&self, text: &&str) -> bool {
            self.0 == *text
        }
    }

    // This is a single test, because all threads share the call site cache of `tracing`.
    #[test]
    fn log_lines_are_filtered_and_labelled_by_logger() {
        let levels = LogLevels::new("WARN,strandline::replica=debug,strandline::broker=info,x[span]=debug,").unwrap();
        let written = Arc::new(Written::default());
        let level = |logger: &str| levels.all()[logger].name();
        let named = |name| Some(LoggerLevel::named(name).unwrap());
        let lines = || {
            tracing::debug!(target: "strandline_replica::fetcher", node = 1, "a");
            tracing::info!(target: "strandline_server", "b");
            tracing::info!(target: "strandline_broker::fill", "c");
            let text = String::from_utf8(std::mem::take(&mut written.0.lock())).unwrap();
            text.lines().map(|line| line.split_once("Z ").unwrap().1.to_owned()).collect::<Vec<_>>()
        };
        let [a, b, c] = [
            "DEBUG strandline::replica::fetcher: a node=1",
            " INFO strandline::server: b",
            " INFO strandline::broker::fill: c",
        ];
        with_default(levels.log(written.clone(), false), || {
            assert_eq!((level("strandline::replica"), level("strandline::server")), ("DEBUG", "WARN"));
            assert_eq!(lines(), [a, c]);
            levels.change(vec![("strandline::replica".to_owned(), named("FATAL")), (ROOT.to_owned(), named("INFO"))]);
            assert_eq!((level("strandline::replica"), level("strandline::server")), ("FATAL", "INFO"));
            assert_eq!(lines(), [b, c]);
            levels.change(vec![("strandline::replica".to_owned(), None), (ROOT.to_owned(), None)]);
            assert_eq!(lines(), [a, c]);
        });
    }

    #[test]
    fn levels_are_looked_up_by_kafka_name() {
        assert_eq!(LoggerLevel::named("WARN").unwrap().1, LevelFilter::WARN);
        assert_eq!(LoggerLevel::named("warn").unwrap_err(), "FATAL, ERROR, WARN, INFO, DEBUG, TRACE");
    }
}
